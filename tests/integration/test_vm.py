"""Virtual machines on the real engine: their console, ports, disk, power button, and images that they refuse."""

import socket
import subprocess
import threading
from collections.abc import Iterator
from dataclasses import dataclass, replace
from pathlib import Path

import pytest
from docker import DockerClient
from docker.models.containers import Container

from deployments.worker_interfaces import ExecCommand
from tests.integration.docker_rig import wait_for
from tests.integration.vm_rig import MIB, VmRig
from tests.support.require import require
from workers.docker.rules.container import format_container_name
from workers.executors.base import Cause, ExecutionState
from workers.executors.order import ExecutionRequest

BOOT_S = 150
KEY = "ssh-ed25519 AAAAC3 somebody"


@dataclass
class Guest:
    """A running virtual machine."""

    rig: VmRig
    request: ExecutionRequest
    container: Container

    @property
    def name(self) -> str:
        return self.request.execution_id


@pytest.fixture(scope="module")
def guest(
    docker_client: DockerClient, guest_files: Path, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Guest]:
    """The tests share it, because a boot takes long. The one that powers it off comes after the others."""
    rig = VmRig(tmp_path_factory.mktemp("node"), guest_files)
    request = rig.machine(image="/files/disk.raw", ssh_keys=[KEY], disks=[{"size": 8 * MIB}])
    request = replace(request, ram_bytes=500 * MIB)  # Linux gives back only what it has beyond 64 MiB
    name = request.execution_id
    try:
        assert rig.vm.start(request).state is ExecutionState.RUNNING, rig.log(name)
        wait_for(lambda: "guest is up" in rig.log(name), "the guest", BOOT_S)
        yield Guest(rig, request, docker_client.containers.get(format_container_name(rig.node, name)))
    finally:
        rig.clean(docker_client)


def test_guest_has_its_disks_and_its_ssh_key(guest: Guest) -> None:
    log = guest.rig.log(guest.name)
    assert "disk: a small disk" in log
    assert f"seed: {KEY}" in log
    # The format of each disk takes 16 MiB of the 64 MiB.
    assert f"/dev/vda has {24 * MIB - (64 * MIB >> 12) - (8 * MIB >> 12)} bytes" in log
    assert f"/dev/vdb has {8 * MIB} bytes" in log


def test_container_finds_the_guest_by_name_and_each_executor_lists_only_its_own(guest: Guest) -> None:
    rig, script = guest.rig, "until wget -q -O - http://alloc.internal/; do sleep 0.2; done"
    assert rig.run("sh", "-c", script, dns_name="other")[1] == "hello from the guest\n"
    assert [execution.execution_id for execution in rig.vm.list_executions(rig.node)] == [guest.name]
    assert guest.name not in [execution.execution_id for execution in rig.docker.list_executions(rig.node)]


def test_end_of_one_console_is_not_the_end_of_the_guests_input(guest: Guest) -> None:
    for number in (20, 30):
        console = guest.rig.vm.open_terminal(guest.name, ExecCommand(tty=True))
        console.write(f"echo $(({number} + 1)) so\n".encode())
        output = b""
        while f"{number + 1} so".encode() not in output:
            piece = console.read()
            assert piece is not None, output
            output += piece[1]
        console.write(b"\x1d")
        while console.read():
            continue
        console.close()


def test_command_in_the_guest_returns_its_output_and_exit_code(guest: Guest) -> None:
    assert guest.rig.inside(guest.name, "sh", "-c", "echo out; echo err >&2; exit 3") == ("out\n", "err\n", 3)


def test_emulator_is_confined(guest: Guest) -> None:
    """This is what QEMU could do if a guest took it over."""
    config = guest.container.attrs["HostConfig"]
    assert (config["ReadonlyRootfs"], config["CapAdd"]) == (True, None)
    assert {device["PathOnHost"] for device in config["Devices"] or ()} <= {"/dev/kvm"}
    # Besides its own folder, it sees only the files of the ensemble, and cannot change them.
    seen = {(mount["Destination"], mount["RW"]) for mount in guest.container.attrs["Mounts"]}
    assert seen == {("/guest", True), ("/files", False)}
    told = guest.container.exec_run(
        ["sh", "-c", "cat /proc/$(pidof qemu-system-x86_64)/status"]
    ).output.decode()
    facts = dict(line.split(":\t", 1) for line in told.splitlines())
    assert facts["Uid"].split() == ["65534"] * 4
    assert int(facts["CapEff"], 16) == int(facts["CapPrm"], 16) == 0
    assert (facts["NoNewPrivs"], facts["Seccomp"]) == ("1", "2")


def test_guest_reaches_no_port_of_the_machine(guest: Guest) -> None:
    """QEMU's gateway, 10.0.2.2, is the container and not the machine."""
    with socket.create_server(("127.0.0.1", 0)) as server:
        server.settimeout(0)
        port = str(server.getsockname()[1])
        assert guest.rig.inside(guest.name, "nc", "-w", "3", "10.0.2.2", port)[2] != 0
        with pytest.raises(BlockingIOError):
            server.accept()


def test_guest_stays_within_its_limits(guest: Guest) -> None:
    """Let the guest use all the memory and disk that it has, and flood its console."""
    fill = (
        "mkdir -p /full; mount -t tmpfs -o size=100% none /full; dd if=/dev/zero of=/full/a bs=1M count=200"
    )
    guest.rig.inside(guest.name, "sh", "-c", fill)
    full = guest.rig.ram_bytes(guest.name)
    assert full < guest.request.ram_bytes
    guest.rig.inside(guest.name, "umount", "/full")
    # What the guest has freed comes back to the machine.
    wait_for(lambda: guest.rig.ram_bytes(guest.name) < full - 150 * MIB, "the memory")
    for disk in ("vda", "vdb"):
        said = guest.rig.inside(
            guest.name, "dd", "if=/dev/urandom", f"of=/dev/{disk}", "bs=1M", "conv=fsync"
        )[1]
        assert "No space left" in said
    used = int(guest.container.exec_run(["du", "-sk", "/guest"]).output.split()[0]) << 10
    assert 32 * MIB - MIB < used < guest.request.disk_bytes
    guest.rig.inside(guest.name, "sh", "-c", "timeout 2 yes a flood of lines > /dev/ttyS0")
    limits = guest.container.attrs["HostConfig"]["LogConfig"]["Config"]
    assert limits["max-file"] and limits["max-size"]


def test_stop_presses_the_power_button_and_removes_the_port_forwarder(
    guest: Guest, docker_client: DockerClient
) -> None:
    vm, ended, stop = guest.rig.vm, list[str](), threading.Event()
    forwarder = {"label": [f"dms.node={guest.rig.node}", "dms.executor=none"]}
    assert len(docker_client.api.containers(filters=forwarder)) == 1
    watcher = threading.Thread(target=vm.watch, args=(guest.rig.node, ended.append, stop))
    watcher.start()
    try:
        execution = vm.stop(guest.name, 20)
        assert wait_for(ended.copy, "the report of its end") == [guest.name]
    finally:
        stop.set()
        watcher.join(10)
    assert (execution.state, execution.cause, execution.exit_code) == (
        ExecutionState.EXITED,
        Cause.STOPPED,
        0,
    )
    assert "powering off" in guest.rig.log(guest.name)
    vm.remove(guest.name)
    assert docker_client.api.containers(all=True, filters=forwarder) == []


def test_images_that_need_other_files_or_more_room_are_refused(vm_rig: VmRig) -> None:
    create = ["qemu-img", "create", "-q", "-f", "qcow2"]
    for command, said in (
        ([*create, "-b", "/etc/passwd", "-F", "raw", "bad.qcow2"], "needs another file"),
        ([*create, "-o", "data_file=elsewhere.raw", "bad.qcow2", "1M"], "needs another file"),
        ([*create, "bad.qcow2", "100M"], "100 MiB, and resources.disk.size leaves 47 MiB"),
    ):
        subprocess.run(command, cwd=vm_rig.files, check=True)
        # The rules are the same for each disk.
        bad = {"image": "/files/bad.qcow2"}
        request = vm_rig.machine(**(bad if "100M" in command else {"disks": [bad | {"size": MIB}]}))
        vm_rig.vm.start(request)
        found = wait_for(
            lambda: (one := vm_rig.vm.inspect(request.execution_id)).state is ExecutionState.EXITED and one,  # noqa: B023
            "the refusal",
        )
        assert found and found.cause is Cause.START_FAILED
        assert said in found.detail


def test_qemu_may_use_kvm_where_the_node_allows_it(vm_rig: VmRig, docker_client: DockerClient) -> None:
    """Whether a guest boots with it depends on the machine, so this asks only QEMU."""
    device = Path(require("kvm"))
    vm_rig.vm.__dict__["_kvm_group"] = device.stat().st_gid
    request = vm_rig.machine()
    vm_rig.vm.start(request)
    container = docker_client.containers.get(format_container_name(vm_rig.node, request.execution_id))
    ask = "echo info kvm > monitor.in; until grep -m 1 support: monitor.out; do sleep 0.1; done"
    told = container.exec_run(["timeout", "10", "sh", "-c", f"cd /guest; {ask}"]).output.decode()
    assert "kvm support: enabled" in told
