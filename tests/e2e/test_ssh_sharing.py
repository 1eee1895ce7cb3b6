"""Further runs of OpenSSH share one background server, and behave as if each had its own."""

import os
import signal
import stat
import tempfile
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

import psutil
import pytest

from dmsweb.cli.ssh.handover import SOCKET_VARIABLE
from dmsweb.cli.ssh.sharing import SERVERS_MAX
from dmsweb.client.saved_login import SavedLogin
from dmsweb.home import Home
from tests.support.live.operations import (
    deploy,
    make_ensemble,
    wait_for_status,
)
from tests.support.live.ssh import STAYS, Computer, check_commands
from tests.support.services import wait_for

CHECK = "DMS_SSH_SHARED_CHECK_S"
IDLE = "DMS_SSH_SHARED_IDLE_S"
MACOS_PATH_MAX = 103


@pytest.fixture(scope="module")
def box(site):
    key = deploy(site, make_ensemble(STAYS), Name="box")
    wait_for_status(site, key, "Running")
    return key


@pytest.fixture
def computer(site, tmp_path):
    """A computer with a login. Unless a test asks for it, no timer ends its servers."""
    laptop = replace(site, home=tmp_path / "laptop")
    SavedLogin(site.url, site.token).save(Home(laptop.home))
    computer = Computer.of(laptop, tmp_path)
    with tempfile.TemporaryDirectory(dir="/tmp") as runtime:
        computer.environment |= {"XDG_RUNTIME_DIR": runtime, CHECK: "600", IDLE: "600"}
        yield computer
        for server in find_servers(computer):
            with suppress(psutil.NoSuchProcess):
                server.kill()


def find_servers(computer):
    """Return the background processes of this computer, with their sockets."""
    servers = {}
    for process in psutil.process_iter():
        with suppress(psutil.Error, ProcessLookupError):
            if str(computer.folder / ".ssh/dms_host_key") in process.cmdline() and process.cwd() == "/":
                servers[process] = Path(process.environ().get(SOCKET_VARIABLE, ""))
    return servers


def start_server(computer, host="box.dms"):
    # This returns only if the server keeps none of the pipes.
    assert computer.run("ssh", host, "true").stderr == b""
    ((server, path),) = find_servers(computer).items()
    return server, path


def wait_for_end(computer, server):
    wait_for(lambda: server not in find_servers(computer), what="the end of the server", timeout_s=60)


def get_socket_folder(computer):
    return Path(computer.environment["XDG_RUNTIME_DIR"], f"dms-ssh-{os.getuid()}")


def test_commands_share_a_private_server_unless_their_token_differs(computer, box):
    (long_folder := computer.folder / ("x" * 100)).mkdir()
    computer.environment |= {
        "TMPDIR": computer.environment["XDG_RUNTIME_DIR"],
        "XDG_RUNTIME_DIR": str(long_folder),
    }
    server, path = start_server(computer)
    assert path.is_socket() and len(bytes(path)) <= MACOS_PATH_MAX
    assert stat.S_IMODE(path.parent.stat().st_mode) == 0o700

    check_commands(computer, "box.dms")
    assert [computer.says("ssh", host, "id -u") for host in ("1234@box.dms", "box.dms")] == ["1234", "0"]
    assert find_servers(computer) == {server: path}
    # The null device three times, the listener, and a connection to the site.
    wait_for(lambda: server.num_fds() <= 5 and server.num_threads() == 1, what="the release of the streams")

    assert b"not found" in computer.run("ssh", "two.box.dms", "true", code=255).stderr
    computer.environment["DMS_TOKEN"] = "wrong"
    assert b"token" in computer.run("ssh", "box.dms", "true", code=255).stderr


def test_ssh_is_not_shared_through_a_folder_that_others_can_read(computer, box):
    get_socket_folder(computer).mkdir()
    get_socket_folder(computer).chmod(0o755)
    assert computer.says("ssh", "box.dms", "echo in") == "in"
    assert not find_servers(computer)


def test_only_the_newest_sockets_stay(computer, box):
    (folder := get_socket_folder(computer)).mkdir(mode=0o700)
    for number in range(SERVERS_MAX):
        (folder / str(number)).touch()
    _, path = start_server(computer)
    assert path.is_socket() and len(list(folder.iterdir())) == SERVERS_MAX


def test_server_outlasts_an_interrupted_command_and_is_replaced_when_killed(computer, box):
    with computer.started("ssh", "box.dms", "echo in; cat", start_new_session=True) as first:
        assert first.stdout.readline() == b"in\n"
        with computer.started("ssh", "box.dms", "echo in; cat") as second:
            assert second.stdout.readline() == b"in\n"
            ((server, path),) = find_servers(computer).items()
            os.killpg(first.pid, signal.SIGINT)
            assert b"Traceback" not in first.communicate(timeout=60)[1]
            assert second.communicate(b"still", timeout=60) == (b"still", b"")

    server.kill()
    wait_for_end(computer, server)
    assert start_server(computer)[1] == path


def test_revoked_token_is_refused_by_its_running_server(site, computer, box):
    token = site.ask("/dms/token/new", Name="laptop")
    SavedLogin(site.url, token["Token"]).save(Home(computer.folder / "laptop"))
    start_server(computer)
    site.ask("/dms/token/revoke", Key=token["Key"])
    assert b"token" in computer.run("ssh", "box.dms", "true", code=255).stderr


def test_logout_ends_an_idle_server(site, computer, box):
    SavedLogin(site.url, site.ask("/dms/token/new", Name="leaving")["Token"]).save(
        Home(computer.folder / "laptop")
    )
    computer.environment[CHECK] = "0.5"
    server, path = start_server(computer)

    computer.run("dms", "logout")

    wait_for_end(computer, server)
    assert not path.exists()
    assert b"site" in computer.run("ssh", "box.dms", "true", code=255).stderr


def test_unused_server_ends(computer, box):
    computer.environment |= {CHECK: "0.5", IDLE: "1"}
    computer.run("ssh", "box.dms", "true")
    wait_for(lambda: not find_servers(computer), what="the end of the server", timeout_s=60)
    assert not list(get_socket_folder(computer).iterdir())


def test_command_reaches_the_deployment_that_has_replaced_that_of_its_server(site, computer, box):
    computer.run("ssh", "box.dms", "touch /tmp/old")
    successor = deploy(site, make_ensemble(STAYS), Name="box", Replace=True)
    wait_for_status(site, box, "Completed")
    wait_for_status(site, successor, "Running")
    assert computer.run("ssh", "box.dms", "test ! -e /tmp/old").stderr == b""
