"""A lender's PC under a real systemd: logind's sleep lock, and the start at boot."""

import json
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

import pytest

from tests.support.machine import Machine, boot_machines
from tests.support.require import ROOT, require
from tests.support.services import wait_for

pytestmark = pytest.mark.timeout(600)
CREATE_OWNER = f"""
useradd --create-home --groups docker owner
echo 'owner ALL=(ALL) NOPASSWD: ALL' > /etc/sudoers.d/owner
# `up` writes here. To change the owner of the whole checkout would copy it into the machine's memory.
chown owner '{ROOT}' '{ROOT}/.venv'
find '{ROOT}/.venv' -maxdepth 1 -name '.dms-*' -exec chown owner {{}} +
chown -R owner '{ROOT}/static'
"""


@dataclass
class Site:
    """A site on a machine, and the command with which its owner manages it."""

    machine: Machine
    command: tuple[str, ...]

    def call(self, *arguments: str) -> Any:
        return json.loads(self.machine.run(*self.command, *arguments, "--json").stdout)

    def offer(self) -> list[str]:
        amounts = ("--cpu", "1", "--ram", "3GiB", "--disk", "2GiB", "--no-gpu")
        return self.call("machines", "onboard", *amounts, "--keep-awake")["notes"]

    def start_job(self, name: str) -> None:
        self.machine.run(*self.command, "run", "--detach", "--name", name, "dms.local/base:1", "sleep", "600")

    def list_locks(self) -> list[str]:
        lines = self.machine.run("systemd-inhibit", "--list", "--no-legend").stdout.splitlines()
        return [line for line in lines if line.startswith("dmsweb")]

    def wait_for_lock(self) -> str:
        (lock,) = wait_for(self.list_locks, timeout_s=60, what="the sleep lock", every_s=0.5)
        return lock

    def wait_for_release(self) -> None:
        wait_for(lambda: not self.list_locks(), timeout_s=10, what="the release of the lock", every_s=0.2)


@pytest.fixture
def pc() -> Iterator[Machine]:
    require("root")
    with boot_machines(["pc"]) as (machine,):
        machine.run("systemctl", "start", "docker", "dbus", "systemd-logind")
        yield machine


def test_service_blocks_sleep_only_while_work_runs(pc):
    pc.run("env", "PYTHONDONTWRITEBYTECODE=", str(ROOT / "dms"), "site", "install")
    site = Site(pc, ("dms",))
    assert not any("autostart" in note for note in site.offer())
    assert not site.list_locks()

    site.start_job("first")
    lock = site.wait_for_lock()
    columns = lock.split()
    assert (columns[2], columns[5], columns[-1]) == ("dms", "sleep", "block")
    assert "Take my machine back" in lock

    site.call("lending", "pause", "--now")
    site.wait_for_release()
    site.call("lending", "resume")
    site.wait_for_lock()
    pc.run("dms", "stop", "first")
    site.wait_for_release()

    site.start_job("second")
    # If the whole site were killed, systemd would end the inhibitor, and hide one that outlives its worker.
    inhibitor_pid = site.wait_for_lock().split()[3]
    worker_pid = pc.run("ps", "-o", "ppid=", "-p", inhibitor_pid).stdout.strip()
    pc.run("kill", "-9", worker_pid)
    wait_for(
        lambda: all(lock.split()[3] != inhibitor_pid for lock in site.list_locks()),
        timeout_s=10,
        what="the release of the killed worker's lock",
    )


def test_autostart_keeps_the_home_and_lets_its_user_block_sleep(pc):
    pc.run("sh", "-ec", CREATE_OWNER)
    as_owner = (
        "runuser",
        "-u",
        "owner",
        "--",
        "env",
        "HOME=/home/owner",
        "DMS_HOME=/home/owner/my 100% site",
    )
    site = Site(pc, (*as_owner, "DMS_P2P=off", str(ROOT / "dms")))
    before = site.call("up", "--detach", "--port", "8800")
    assert "site autostart" in site.offer()[-1]
    assert not any("autostart" in note for note in site.offer())

    unit = site.call("site", "autostart")["unit"]
    site.call("site", "down")
    # As at a boot, this starts the units that are enabled.
    pc.run("systemctl", "start", "multi-user.target")
    wait_for(
        lambda: '"ready": true' in pc.run(*site.command, "site", "status", "--json", check=False).stdout,
        timeout_s=120,
        what="the start by systemd",
        every_s=2,
    )
    after = site.call("site", "status")
    assert (after["did"], after["url"]) == (before["did"], before["url"])

    site.start_job("training")
    assert site.wait_for_lock().split()[2] == "owner"
    site.call("site", "autostart", "--off")
    assert pc.run("find", "/etc", "-name", f"*{unit.removesuffix('.service')}*").stdout == ""
    pc.run("kill", "-9", pc.run("systemctl", "show", "--value", "-p", "MainPID", unit).stdout.strip())
    site.wait_for_release()
