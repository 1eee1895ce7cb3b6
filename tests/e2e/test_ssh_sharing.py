"""The background server that runs of OpenSSH share is private, and does not outlast its login."""

import os
import stat
import tempfile
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

import psutil
import pytest

from dmsweb.cli.ssh.handover import SOCKET_VARIABLE
from dmsweb.client.saved_login import SavedLogin
from dmsweb.home import Home
from tests.support.live.operations import (
    deploy,
    make_ensemble,
    wait_for_status,
)
from tests.support.live.ssh import STAYS, Computer
from tests.support.services import wait_for

CHECK = "DMS_SSH_SHARED_CHECK_S"
IDLE = "DMS_SSH_SHARED_IDLE_S"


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


def start_server(computer):
    # This returns only if the server keeps none of the pipes.
    assert computer.run("ssh", "box.dms", "true").stderr == b""
    ((server, path),) = find_servers(computer).items()
    return server, path


def wait_for_end(computer, server):
    wait_for(lambda: server not in find_servers(computer), what="the end of the server", timeout_s=60)


def get_socket_folder(computer):
    return Path(computer.environment["XDG_RUNTIME_DIR"], f"dms-ssh-{os.getuid()}")


def test_ssh_is_not_shared_through_a_folder_that_others_can_read(computer, box):
    get_socket_folder(computer).mkdir()
    get_socket_folder(computer).chmod(0o755)
    assert computer.says("ssh", "box.dms", "echo in") == "in"
    assert not find_servers(computer)


def test_revoked_token_is_refused_by_its_running_server(site, computer, box):
    token = site.ask("/dms/token/new", Name="laptop")
    SavedLogin(site.url, token["Token"]).save(Home(computer.folder / "laptop"))
    _, path = start_server(computer)
    assert path.is_socket() and stat.S_IMODE(path.parent.stat().st_mode) == 0o700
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
