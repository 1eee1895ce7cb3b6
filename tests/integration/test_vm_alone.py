"""Virtual machines without Docker: a guest in a sandbox boots, runs commands and powers off."""

import socket
from dataclasses import replace
from pathlib import Path

import pytest

from deployments.ensemble.workload.model import Workload
from deployments.exec.rules import SshCommand
from deployments.rules.ports import PortBinding
from deployments.worker_interfaces import ExecCommand
from tests.integration.process_site import MIB, Bench
from tests.support import guest
from tests.support.require import require
from tests.support.services import wait_for
from workers.executors.base import Cause, ExecutorError
from workers.executors.order import Mount
from workers.executors.vm.sandboxed_executor import SandboxedVmExecutor, has_sandboxed_guests


@pytest.mark.parametrize("kept", [True], ids=["a volume"])
def test_vm_boots_and_runs_commands_without_docker(tmp_path: Path, kept: bool) -> None:
    require("qemu")
    require("cgroup")
    require("bwrap")
    files = tmp_path / "files"
    files.mkdir()
    guest.write_guest_files(files)
    executor = SandboxedVmExecutor("did:key:vm-alone", tmp_path / "home", backend="bwrap")
    found = executor.check_availability()
    assert found.available and "alone" in (found.platforms or ()), found
    bench = Bench(executor, tmp_path / "home", "did:key:vm-alone")
    params = {"kernel_image": "/files/vmlinuz", "initrd": "/files/initrd", "image": "/files/disk.raw"}
    (volume := tmp_path / "volume").mkdir()
    volume.chmod(0o777)
    mounts = (Mount(files, "/files", read_only=True), *([Mount(volume, "/guest")] if kept else []))
    request = bench.request(ram_bytes=300 * MIB, mounts=mounts)
    request = replace(request, workload=Workload.from_params(params))
    with pytest.raises(ExecutorError, match="no network on this machine"):
        executor.start(replace(request, ports=(PortBinding(0, 22),)))
    name = executor.start(request).execution_id
    try:
        wait_for(lambda: "guest is up" in bench.log(name), what="the guest")
        assert "disk: a small disk" in bench.log(name)
        assert has_sandboxed_guests(bench.home)
        command = executor.open_terminal(name, ExecCommand(argv=("uname",)))
        assert (command.read(), command.read(), command.wait()) == (("stdout", b"Linux\n"), None, 0)
        for refused, reason in (
            (ExecCommand(argv=("id",), user="ann"), "as root"),
            (ExecCommand(argv=SshCommand().argv), "own SSH"),
        ):
            with pytest.raises(ExecutorError, match=reason):
                executor.open_terminal(name, refused)
        with socket.create_server(("127.0.0.1", 0)) as server:
            server.settimeout(0)
            port = str(server.getsockname()[1])
            reaching = executor.open_terminal(name, ExecCommand(argv=("nc", "-w", "3", "10.0.2.2", port)))
            while reaching.read():
                continue
            assert reaching.wait() != 0
            with pytest.raises(BlockingIOError):
                server.accept()
        ended = executor.stop(name, 25)
        assert (ended.cause, ended.exit_code) == (Cause.STOPPED, 0)
        assert "powering off" in bench.log(name)
    finally:
        executor.remove(name)
    assert not has_sandboxed_guests(bench.home)
    assert (volume / "disk.qcow2").exists() == kept
