"""OpenSSH's own programs, and those that use them, work with a deployment whose image has only a shell."""

import fcntl
import os
import pty
import signal
import struct
import subprocess
import termios
from dataclasses import replace
from pathlib import Path

import pytest

from dmsweb.client.saved_login import SavedLogin
from dmsweb.home import Home
from tests.support.live.operations import deploy, make_ensemble, shut_down, wait_for_status
from tests.support.live.ssh import (
    STAYS,
    Computer,
    build_ssh_tools_image,
    check_file_copies,
    check_port_forwards,
    check_rsync_and_git,
    list_processes,
)
from tests.support.services import wait_for


@pytest.fixture(scope="module")
def box(site):
    key = deploy(site, make_ensemble(STAYS), Name="Box")
    wait_for_status(site, key, "Running")
    return key


@pytest.fixture(scope="module")
def bench(site, tmp_path_factory):
    with build_ssh_tools_image(tmp_path_factory.mktemp("image")) as tag:
        key = deploy(site, make_ensemble(STAYS, image=tag), Name="work.bench")
        wait_for_status(site, key, "Running")
        yield key
        shut_down(site, key)


@pytest.fixture(scope="module")
def computer(site, tmp_path_factory):
    """One computer for all tests, whose commands share their connections."""
    (folder := tmp_path_factory.mktemp("computer") / "a 100% odd home").mkdir()
    return Computer.of(site, folder)


def test_scp_and_sftp_need_no_program_in_the_image(computer, box):
    check_file_copies(computer, "one.Box.dms")


def test_a_server_on_the_containers_loopback_is_reached_through_both_kinds_of_forward(computer, box):
    check_port_forwards(computer, "Box.dms")


def test_rsync_and_git_work(computer, bench):
    check_rsync_and_git(computer, "work.bench.dms")


def test_a_forward_is_dialled_in_the_container_and_not_on_the_node(site, computer, box):
    port = site.url.rpartition(":")[2]
    done = computer.run("ssh", "-W", f"127.0.0.1:{port}", "Box.dms", code=255)
    assert b"Connection refused" in done.stderr


def test_sftp_has_the_rights_of_the_containers_user_and_stays_in_its_root(computer, bench, tmp_path):
    host = "work.bench.dms"
    (computer.folder / "mine").write_text("mine")
    (secret := tmp_path / "of the node").write_text("secret")
    computer.run("scp", "mine", f"{host}:")
    assert computer.says("ssh", host, "stat -c %u /home/ada/mine; pwd") == "1000\n/home/ada"
    assert b"Permission denied" in computer.run("scp", "mine", f"{host}:/etc/mine", code=1).stderr
    computer.run("scp", "mine", f"root@{host}:/etc/mine")
    computer.run("ssh", host, f"ln -s '{secret}' out; ln -s '../../../..{secret}' up")
    for path in ("out", "up", f"/../..{secret}", f"/proc/1/root{secret}", "/dev/zero"):
        computer.run("scp", f"root@{host}:{Path('/home/ada', path)}", "got", code=1)
    assert not (computer.folder / "got").exists()


def test_ssh_terminal_follows_resizes_and_forwards_ctrl_c(computer, box):
    ours, theirs = pty.openpty()
    fcntl.ioctl(ours, termios.TIOCSWINSZ, struct.pack("4H", 31, 97, 0, 0))
    line = "trap 'stty size' WINCH; trap 'exit 9' INT; stty size; while :; do sleep 0.1; done"
    with computer.started("ssh", "-t", "Box.dms", line, stdin=theirs) as process:
        assert process.stdout.readline().split() == [b"31", b"97"]
        fcntl.ioctl(ours, termios.TIOCSWINSZ, struct.pack("4H", 40, 120, 0, 0))
        process.send_signal(signal.SIGWINCH)
        assert process.stdout.readline().split() == [b"40", b"120"]
        os.write(ours, b"\x03")
        assert process.wait(30) == 9
    os.close(ours)
    os.close(theirs)


def test_guest_with_only_a_login_can_use_ssh_until_the_share_ends(site, box, tmp_path):
    site.cli("people", "add", "gus", "--role", "deployer")
    token, laptop = site.json("people", "token", "gus")["token"], replace(site, home=tmp_path / "laptop")
    SavedLogin(site.url, token).save(Home(laptop.home))
    computer, host = Computer.of(laptop, tmp_path), f"{box[:12]}.dms"
    site.cli("share", box, "gus", "--may", "see")
    assert b"may not" in computer.run("ssh", host, "true", code=255).stderr
    site.cli("share", box, "gus", "--may", "manage")
    computer.run("ssh", host, "setsid sleep 7001 >/dev/null 2>&1 &")
    site.cli("ssh", box, "--", "sleep 7002 >/dev/null 2>&1 &")
    assert "sleep 7001" in list_processes(site, box)
    with computer.started("ssh", host, "trap '' HUP; echo in; sleep 7001") as session:
        assert session.stdout.readline() == b"in\n"
        site.cli("share", box, "gus", "--stop")
        assert session.wait(timeout=60) == 255
    assert computer.run("ssh", host, "echo in", code=255).stdout == b""
    wait_for(
        lambda: "sleep 7001" not in list_processes(site, box),
        what="the end of the guest's jobs",
        timeout_s=60,
    )
    assert "sleep 7002" in list_processes(site, box)


def test_host_name_is_never_executed_by_the_shell(computer):
    for name in ("a'$(touch ran)'.dms", "$(touch ran).dms", "`touch ran`.dms"):
        # `-G` prints the settings and connects nowhere. Newer releases of OpenSSH refuse such names by themselves.
        shown = subprocess.run(computer.words("ssh", "-G", name), capture_output=True, text=True).stdout
        assert "proxycommand" not in shown or "'" not in name
    assert b"not found" in computer.run("ssh", "nothing.dms", code=255).stderr
    assert not (computer.folder / "ran").exists()


def test_ssh_config_block_is_added_once_and_keeps_the_rest_of_the_file(computer):
    file, own = computer.folder / ".ssh/config", "User somebody\nHost a\n  Port 2\n"
    key = (computer.folder / ".ssh/dms_host_key").read_bytes()
    file.write_text(own)
    for _ in range(2):
        computer.run("dms", "ssh-config")
    assert file.read_text().count("ProxyCommand") == 1
    assert "user somebody" in computer.says("ssh", "-G", "elsewhere")
    computer.run("dms", "ssh-config", "--remove")
    assert (file.read_text(), (computer.folder / ".ssh/dms_host_key").read_bytes()) == (own, key)
