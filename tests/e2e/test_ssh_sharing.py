"""Further runs of OpenSSH share one background server, and behave as if each had its own."""

import os
import re
import signal
import stat
import tempfile
import time
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

import psutil
import pytest

from dmsweb.cli.ssh.handover import SOCKET_VARIABLE
from dmsweb.cli.ssh.sharing import SERVERS_MAX, SUSPEND_S
from dmsweb.client.saved_login import SavedLogin
from dmsweb.client.transport import Transport
from dmsweb.home import Home
from tests.support.live.operations import (
    call,
    deploy,
    make_ensemble,
    onboard_when_free,
    remove_all_work,
    shut_down,
    wait_for_status,
)
from tests.support.live.sleep import QUICK_SLEEP_TIMERS, wait_until_asleep
from tests.support.live.ssh import SERVER, STAYS, Computer, check_commands, is_listening
from tests.support.services import find_free_port, wait_for
from tests.support.site import running_site

CHECK = "DMS_SSH_SHARED_CHECK_S"
MACOS_PATH_MAX = 103


@pytest.fixture(scope="module")
def site():
    with running_site(QUICK_SLEEP_TIMERS) as site:
        onboard_when_free(site)
        site.cli("people", "add", "gus", "--role", "deployer")
        yield site
        remove_all_work(site)


def start_deployment(site, name, **fields):
    resources = {"cpu": {"cores": 0.2}, "ram": {"size": "64MiB"}, "disk": {"size": "64MiB"}}
    key = deploy(site, make_ensemble(STAYS, resources=resources) | fields, Name=name)
    wait_for_status(site, key, "Running")
    return key


@pytest.fixture(scope="module")
def box(site):
    return start_deployment(site, "box")


@pytest.fixture
def computer(site, tmp_path):
    """A computer with a login. Unless a test asks for it, no timer ends its servers."""
    laptop = replace(site, home=tmp_path / "laptop")
    SavedLogin(site.url, site.token).save(Home(laptop.home))
    computer = Computer.of(laptop, tmp_path)
    with tempfile.TemporaryDirectory(dir="/tmp") as runtime:
        computer.environment |= {"XDG_RUNTIME_DIR": runtime, CHECK: "600", "DMS_SSH_SHARED_IDLE_S": "600"}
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


def log_in_guest(site, computer, box):
    site.cli("share", box, "gus", "--may", "manage")
    token = site.json("people", "token", "gus")["token"]
    SavedLogin(site.url, token).save(Home(computer.folder / "laptop"))
    return token


def test_commands_share_a_server_and_keep_their_own_user(computer, box):
    server, path = start_server(computer)
    check_commands(computer, "box.dms")
    assert [computer.says("ssh", host, "id -u") for host in ("1234@box.dms", "box.dms")] == ["1234", "0"]
    computer.run("scp", "box.dms:/etc/hostname", ".")
    assert find_servers(computer) == {server: path}
    # The null device three times, the listener, and a connection to the site.
    wait_for(lambda: server.num_fds() <= 5 and server.num_threads() == 1, what="the release of the streams")


def test_dms_ssh_shares_a_server(computer, box):
    computer.run("dms", "ssh", "box", "--", "true")
    (server,) = find_servers(computer)
    computer.run("dms", "ssh", "box", "--", "exit 4", code=4)
    assert list(find_servers(computer)) == [server]


def test_other_service_deployment_token_or_site_gets_another_server(site, computer, box):
    server, _ = start_server(computer)
    for _ in range(2):
        computer.run("ssh", "one.box.dms", "true")
    assert len(set(find_servers(computer).values())) == 2
    for host in ("two.box.dms", "other.dms"):
        assert b"not found" in computer.run("ssh", host, "true", code=255).stderr
    computer.environment["DMS_TOKEN"] = "wrong"
    assert b"token" in computer.run("ssh", "box.dms", "true", code=255).stderr
    computer.environment |= {"DMS_TOKEN": site.token, "DMS_URL": f"http://127.0.0.1:{find_free_port()}"}
    assert b"refuses the connection" in computer.run("ssh", "box.dms", "true", code=255).stderr
    assert server in find_servers(computer)


def test_socket_path_is_short_and_private(computer, box):
    (long_folder := computer.folder / ("x" * 100)).mkdir()
    computer.environment |= {
        "TMPDIR": computer.environment["XDG_RUNTIME_DIR"],
        "XDG_RUNTIME_DIR": str(long_folder),
    }
    _, path = start_server(computer, f"one.{box}.dms")
    assert path.is_socket() and len(bytes(path)) <= MACOS_PATH_MAX
    assert stat.S_IMODE(path.parent.stat().st_mode) == 0o700


@pytest.mark.parametrize("cause", ["open folder", "setting", "block of 0.4"])
def test_ssh_works_without_sharing(computer, box, cause):
    if cause == "open folder":
        get_socket_folder(computer).mkdir()
        get_socket_folder(computer).chmod(0o755)
    elif cause == "setting":
        computer.environment["DMS_SSH_SHARED_IDLE_S"] = "0"
    else:
        config = computer.folder / ".ssh/config"
        config.write_text(re.sub(r"(ProxyCommand) .*login\.json", r"\1", config.read_text()))
    assert computer.says("ssh", "box.dms", "echo in") == "in"
    assert not find_servers(computer)


def test_forward_ends_with_its_command_and_reports_errors(computer, box):
    server, _ = start_server(computer)
    computer.run("ssh", "box.dms", SERVER)
    port, closed = find_free_port(), find_free_port()
    with computer.started(
        "ssh", "-N", f"-L{closed}:localhost:9", f"-L{port}:localhost:7100", "box.dms"
    ) as ssh:
        wait_for(lambda: is_listening(port), what="the forward", timeout_s=60)
        assert computer.says("curl", "-sS", "--noproxy", "*", f"http://127.0.0.1:{port}/") == "inside"
        assert is_listening(closed) and b"Connection refused" in ssh.stderr.readline()
        assert ssh.poll() is None
    assert not is_listening(port)
    assert list(find_servers(computer)) == [server]


def test_interrupt_of_first_command_leaves_the_second_running(computer, box):
    with computer.started("ssh", "box.dms", "echo in; cat", start_new_session=True) as first:
        assert first.stdout.readline() == b"in\n"
        with computer.started("ssh", "box.dms", "echo in; cat") as second:
            assert second.stdout.readline() == b"in\n" and len(find_servers(computer)) == 1
            os.killpg(first.pid, signal.SIGINT)
            assert b"Traceback" not in first.communicate(timeout=60)[1]
            assert second.communicate(b"still", timeout=60) == (b"still", b"")


def test_replacing_the_deployment_ends_the_server_and_serves_the_next_command(site, computer):
    old = start_deployment(site, "passed")
    checking = replace(computer, environment=computer.environment | {CHECK: "0.5"})
    server, _ = start_server(checking, "passed.dms")
    hosts = ("passed.dms", "one.passed.dms")
    for host in hosts:
        computer.run("ssh", host, "touch /tmp/old")
    new = deploy(site, make_ensemble(STAYS), Name="passed", Replace=True)
    wait_for_status(site, old, "Completed")
    wait_for_status(site, new, "Running")
    for host in hosts:
        assert computer.run("ssh", host, "test ! -e /tmp/old").stderr == b""
    wait_for_end(computer, server)
    shut_down(site, new)


@pytest.mark.parametrize("check_s", ["0.5", "600"], ids=["while idle", "at the next command"])
@pytest.mark.parametrize("cause", ["logout", "token", "share"])
def test_losing_access_ends_the_server_with_an_explanation(site, computer, box, cause, check_s):
    token, host = log_in_guest(site, computer, box), f"{box[:12]}.dms"
    computer.environment[CHECK] = check_s
    server, path = start_server(computer, host)
    if cause == "logout":
        computer.run("dms", "logout")
    elif cause == "token":
        client = Transport.connect(Home(site.home), token=token)
        with client.http:
            client.call("/dms/token/revoke", {"Key": token[:15]})
    else:
        site.cli("share", box, "gus", "--stop")
    if check_s == "0.5":
        wait_for_end(computer, server)
        assert not path.exists()
    else:
        message = {"logout": b"site", "token": b"token", "share": b"not found"}[cause]
        assert message in computer.run("ssh", host, "true", code=255).stderr


def test_shared_server_does_not_prevent_sleep_and_shows_wake_progress(site, computer):
    key = start_deployment(site, "nap", sleep_after="5s")
    computer.environment[CHECK] = "1"
    computer.run("ssh", "nap.dms", "true")
    (server,) = find_servers(computer)
    wait_until_asleep(site, key)
    assert b"nap wakes up" in computer.run("ssh", "nap.dms", "true").stderr
    assert list(find_servers(computer)) == [server]
    call(site, "shutdown", ID=key)


def test_unused_server_ends(computer, box):
    computer.environment |= {CHECK: "0.5", "DMS_SSH_SHARED_IDLE_S": "1"}
    computer.run("ssh", "box.dms", "true")
    wait_for(lambda: not find_servers(computer), what="the end of the server", timeout_s=60)
    assert not list(get_socket_folder(computer).iterdir())


@pytest.mark.parametrize("fault", [signal.SIGKILL, signal.SIGSTOP], ids=["killed", "frozen"])
def test_dead_server_is_replaced_silently(computer, box, fault):
    server, path = start_server(computer)
    server.send_signal(fault)
    assert computer.run("ssh", "box.dms", "true").stderr == b""
    with suppress(psutil.NoSuchProcess):
        server.resume()
    wait_for_end(computer, server)
    assert list(find_servers(computer).values()) == [path] and path.is_socket()


def test_suspend_ends_the_server(computer, box):
    computer.environment[CHECK] = "0.5"
    server, _ = start_server(computer)
    server.suspend()
    time.sleep(SUSPEND_S + 1)  # the length of the suspend
    server.resume()
    wait_for_end(computer, server)
    start_server(computer)


def test_only_the_newest_sockets_stay(computer, box):
    (folder := get_socket_folder(computer)).mkdir(mode=0o700)
    for number in range(SERVERS_MAX):
        (folder / str(number)).touch()
    _, path = start_server(computer)
    assert path.is_socket() and len(list(folder.iterdir())) == SERVERS_MAX


def test_stop_and_restart_of_the_local_site_are_noticed(site, computer, box):
    computer.environment["DMS_HOME"] = str(site.home)
    computer.run("dms", "ssh-config")
    server, _ = start_server(computer)
    site.cli("down")
    try:
        assert b"dms up" in computer.run("ssh", "box.dms", "true", code=255).stderr
        wait_for_end(computer, server)
    finally:
        site.up()
    start_server(computer)
