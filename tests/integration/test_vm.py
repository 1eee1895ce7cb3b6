"""Virtual machines on the real engine: their console, ports, disk, power button, and images that they refuse."""

import socket
import subprocess
import threading
from dataclasses import replace
from pathlib import Path

import pytest
from docker import DockerClient
from docker.models.containers import Container

from deployments.access.worker_interfaces import ExecCommand
from tests.integration.docker_rig import wait_for
from tests.integration.vm_rig import MIB, VmRig
from tests.support.require import require
from workers.executors.base import Cause, ExecutionState
from workers.executors.docker.rules.container import format_container_name
from workers.executors.order import ExecutionRequest, Mount
from workers.probes.kvm import find_kvm_group

KEY = "ssh-ed25519 AAAAC3 somebody"
KVM_BOOT_S = 30
# Touches the memory that the guest has left, except what its programs need.
FILL = """left=$(sed -n 's/^MemAvailable: *\\([0-9]*\\).*/\\1/p' /proc/meminfo); mkdir -p /full
mount -t tmpfs -o size=100% none /full; dd if=/dev/zero of=/full/a bs=1M count=$((left / 1024 - 12))"""


def test_a_guest_boots_answers_takes_input_and_powers_off(vm_rig: VmRig, docker_client: DockerClient) -> None:
    request = vm_rig.machine(image="/files/disk.raw", ssh_keys=[KEY], disks=[{"size": 8 * MIB}])
    request = replace(request, ram_bytes=500 * MIB)  # Linux gives back only what it has beyond 64 MiB
    started = vm_rig.vm.start(request)
    assert started.state is ExecutionState.RUNNING, vm_rig.log(request.execution_id)
    name = request.execution_id
    wait_for(lambda: "guest is up" in vm_rig.log(name), "the guest")
    assert "disk: a small disk" in vm_rig.log(name)
    assert f"seed: {KEY}" in vm_rig.log(name)
    # The format of each disk takes 16 MiB of the 64 MiB.
    assert f"/dev/vda has {24 * MIB - (64 * MIB >> 12) - (8 * MIB >> 12)} bytes" in vm_rig.log(name)
    assert f"/dev/vdb has {8 * MIB} bytes" in vm_rig.log(name)
    # A container of the ensemble finds the guest by its name.
    command = "sh", "-c", "until wget -q -O - http://alloc.internal/; do sleep 0.2; done"
    assert vm_rig.run(*command, dns_name="other")[1] == "hello from the guest\n"
    # Each executor lists its own.
    assert [one.execution_id for one in vm_rig.vm.list_executions(vm_rig.node)] == [name]
    assert name not in [one.execution_id for one in vm_rig.docker.list_executions(vm_rig.node)]
    container = docker_client.containers.get(format_container_name(vm_rig.node, name))
    emulator_is_confined(container)
    # Two consoles in turn: the end of the first one is not the end of the guest's input.
    for number in (20, 30):
        console = vm_rig.vm.open_terminal(name, ExecCommand(tty=True))
        console.write(f"echo $(({number} + 1)) so\n".encode())
        said = b""
        while f"{number + 1} so".encode() not in said:
            piece = console.read()
            assert piece is not None, said
            said += piece[1]
        console.write(b"\x1d")
        while console.read():
            continue
        console.close()
    assert vm_rig.inside(name, "sh", "-c", "echo out; echo err >&2; exit 3") == ("out\n", "err\n", 3)
    guest_reaches_no_port_of_the_machine(vm_rig, name)
    guest_is_limited(vm_rig, container, request)
    ended: list[str] = []
    stop, woken = threading.Event(), threading.Event()
    watcher = threading.Thread(
        target=vm_rig.vm.watch, args=(vm_rig.node, lambda one: (ended.append(one), woken.set()), stop)
    )
    watcher.start()
    found = vm_rig.vm.stop(name, 20)
    assert (found.state, found.cause, found.exit_code) == (ExecutionState.EXITED, Cause.STOPPED, 0)
    assert "powering off" in vm_rig.log(name)
    assert woken.wait(10) and ended == [name]
    stop.set()
    watcher.join(10)


def test_neighbours_reach_ports_of_a_guest_that_its_ensemble_does_not_name(
    vm_rig: VmRig, docker_client: DockerClient
) -> None:
    request = vm_rig.machine(expose=[])
    started, name = vm_rig.vm.start(request), request.execution_id
    assert (started.state, started.notes) == (ExecutionState.RUNNING, ()), vm_rig.log(name)
    wait_for(lambda: "guest is up" in vm_rig.log(name), "the guest")
    fetch = ("timeout", "20", "wget", "-qO-", "http://alloc/")
    assert vm_rig.run(*fetch, dns_name="other")[1] == "hello from the guest\n"

    def unheard() -> int:
        """Return how many datagrams the guest has got for ports without a listener."""
        lines = vm_rig.inside(name, "grep", "^Udp:", "/proc/net/snmp")[0].splitlines()
        return int(dict(zip(*map(str.split, lines), strict=True))["NoPorts"])

    before = unheard()
    with socket.socket(type=socket.SOCK_DGRAM) as sender:
        sender.sendto(b"the very first one", (started.priv_addr, 6969))
    wait_for(lambda: unheard() == before + 1, "the datagram")
    assert vm_rig.vm.find_listening_ports(name) == frozenset()

    marks = {"label": [f"dms.node={vm_rig.node}", "dms.executor=none"]}
    assert len(docker_client.api.containers(filters=marks)) == 1
    vm_rig.vm.kill(name, Cause.KILLED, "by the test")
    wait_for(lambda: not docker_client.api.containers(filters=marks), "the end of the forwarder")
    vm_rig.vm.remove(name)
    assert docker_client.api.containers(all=True, filters=marks) == []


def emulator_is_confined(container: Container) -> None:
    """Check what QEMU could do if a guest took it over."""
    config = container.attrs["HostConfig"]
    assert (config["ReadonlyRootfs"], config["CapAdd"]) == (True, None)
    assert {device["PathOnHost"] for device in config["Devices"] or ()} <= {"/dev/kvm"}
    # Besides its own folder, it sees only the files of the ensemble, and cannot change them.
    seen = {(mount["Destination"], mount["RW"]) for mount in container.attrs["Mounts"]}
    assert seen == {("/guest", True), ("/files", False)}
    told = container.exec_run(["sh", "-c", "cat /proc/$(pidof qemu-system-x86_64)/status"]).output.decode()
    facts = dict(line.split(":\t", 1) for line in told.splitlines())
    assert facts["Uid"].split() == ["65534"] * 4
    assert int(facts["CapEff"], 16) == int(facts["CapPrm"], 16) == 0
    assert (facts["NoNewPrivs"], facts["Seccomp"]) == ("1", "2")


def guest_reaches_no_port_of_the_machine(vm_rig: VmRig, name: str) -> None:
    """Check that QEMU's gateway, 10.0.2.2, is the container and not the machine."""
    with socket.create_server(("127.0.0.1", 0)) as server:
        server.settimeout(0)
        port = str(server.getsockname()[1])
        assert vm_rig.inside(name, "nc", "-w", "3", "10.0.2.2", port)[2] != 0
        with pytest.raises(BlockingIOError):
            server.accept()


def guest_is_limited(vm_rig: VmRig, container: Container, request: ExecutionRequest) -> None:
    """Let the guest use all the memory and disk that it has, and flood its console."""
    name = request.execution_id
    fill = (
        "mkdir -p /full; mount -t tmpfs -o size=100% none /full; dd if=/dev/zero of=/full/a bs=1M count=200"
    )
    vm_rig.inside(name, "sh", "-c", fill)
    full = vm_rig.ram_bytes(name)
    assert full < request.ram_bytes
    vm_rig.inside(name, "umount", "/full")
    # What the guest has freed comes back to the machine.
    wait_for(lambda: vm_rig.ram_bytes(name) < full - 150 * MIB, "the memory")
    for disk in ("vda", "vdb"):
        said = vm_rig.inside(name, "dd", "if=/dev/urandom", f"of=/dev/{disk}", "bs=1M", "conv=fsync")[1]
        assert "No space left" in said
    used = int(container.exec_run(["du", "-sk", "/guest"]).output.split()[0]) << 10
    assert 32 * MIB - MIB < used < request.disk_bytes
    vm_rig.inside(name, "sh", "-c", "timeout 2 yes a flood of lines > /dev/ttyS0")
    limits = container.attrs["HostConfig"]["LogConfig"]["Config"]
    assert limits["max-file"] and limits["max-size"]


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


@pytest.mark.timeout(400)
def test_the_emulator_stays_within_its_memory_when_the_guest_reboots(vm_rig: VmRig) -> None:
    """An emulated processor keeps the code that it has translated, and each boot adds some."""
    request = vm_rig.machine()
    name = request.execution_id
    vm_rig.vm.start(request)
    for boot in range(1, 4):
        wait_for(lambda: vm_rig.log(name).count("guest is up") == boot, f"boot {boot}", 90)  # noqa: B023
        vm_rig.inside(name, "sh", "-c", FILL)
        found = vm_rig.vm.inspect(name)
        assert found.state is ExecutionState.RUNNING, found
        if boot < 3:
            vm_rig.vm.open_terminal(name, ExecCommand(argv=("reboot", "-f")))


def test_kvm_probe_agrees_with_whether_a_guest_boots(guest_files: Path) -> None:
    """Some devices open and make guests that get nowhere; there, QEMU waits without a word."""
    require("kvm")
    line = [
        "qemu-system-x86_64",
        "-nodefaults",
        "-display",
        "none",
        "-M",
        "q35",
        "-accel",
        "kvm",
        "-m",
        "256",
    ]
    line += [
        "-kernel",
        str(guest_files / "vmlinuz"),
        "-initrd",
        str(guest_files / "initrd"),
        "-serial",
        "stdio",
    ]
    line += ["-append", "console=ttyS0 panic=-1", "-no-reboot"]
    with subprocess.Popen(line, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE) as emulator:
        timer = threading.Timer(KVM_BOOT_S, emulator.kill)
        timer.start()
        assert emulator.stdout is not None
        boots = any(b"guest is up" in line for line in emulator.stdout)
        timer.cancel()
        emulator.kill()
    assert (find_kvm_group() is not None) == boots


def test_vm_disk_persists_in_a_volume(vm_rig: VmRig, tmp_path: Path) -> None:
    volume = tmp_path / "volume"
    volume.mkdir()
    volume.chmod(0o777)  # as the node makes them
    for content in ("a small disk", "changed disk"):
        request = vm_rig.machine(image="/files/disk.raw", ssh_keys=[KEY])
        kept = Mount(volume, "/guest", new=content == "a small disk")
        vm_rig.vm.start(replace(request, mounts=(*request.mounts, kept)))
        wait_for(lambda: "guest is up" in vm_rig.log(request.execution_id), "the guest")  # noqa: B023
        assert f"disk: {content}" in vm_rig.log(request.execution_id)
        assert vm_rig.vm.stop(request.execution_id, 20).exit_code == 0
