"""A node that runs the smallest guest on the real engine."""

from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from docker import DockerClient

from deployments.ensemble.workload.model import Workload
from deployments.worker_interfaces import ExecCommand
from tests.integration.docker_rig import Rig
from tests.support import guest
from tests.support.require import require
from workers.executors.order import ExecutionRequest, Mount
from workers.executors.vm import VmExecutor

MIB = 1 << 20


@pytest.fixture(scope="session")
def guest_files(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A folder with a kernel, an initrd and a disk."""
    require("qemu")
    return guest.write_guest_files(tmp_path_factory.mktemp("guest"))


class VmRig(Rig):
    """A node with both executors that use the engine."""

    def __init__(self, home: Path, files: Path) -> None:
        super().__init__(home)
        self.files = files
        self.vm = VmExecutor(self.node, home, bind_address="127.0.0.1")

    def machine(self, **params: Any) -> ExecutionRequest:
        """Return a request for the smallest guest."""
        given = {"kernel_image": "/files/vmlinuz", "initrd": "/files/initrd", "expose": [80]} | params
        mounts = (Mount(self.files, "/files", read_only=True),)
        request = self.request(mounts=mounts, ram_bytes=300 * MIB, disk_bytes=64 * MIB, type="service")
        return replace(request, workload=Workload.from_params(given), cpu_centicores=100)

    def inside(self, execution_id: str, *argv: str) -> tuple[str, str, int]:
        """Run a command through the guest agent; return what it has written, and its exit code."""
        command = self.vm.open_terminal(execution_id, ExecCommand(argv=argv))
        said = {"stdout": b"", "stderr": b""}
        while piece := command.read():
            said[piece[0]] += piece[1]
        command.close()
        return said["stdout"].decode(), said["stderr"].decode(), command.wait()

    def ram_bytes(self, execution_id: str) -> int:
        """Return how much memory the emulator and its guest use."""
        return self.vm.read_stats([execution_id])[execution_id].ram_used_bytes

    def log(self, execution_id: str) -> str:
        """Return what the guest has written to its console."""
        return b"".join(self.vm.read_logs(execution_id, stream="both")).decode(errors="replace")


@pytest.fixture
def vm_rig(docker_client: DockerClient, tmp_path: Path, guest_files: Path) -> Iterator[VmRig]:
    made = VmRig(tmp_path, guest_files)
    yield made
    made.clean(docker_client)
