"""The executor `vm` of a machine without Docker: QEMU in a sandbox for processes.

The sandbox has no network, so these guests have none either: no ports, no names, no way out. Their console can only be
read. Commands work through the guest agent.
"""

from collections.abc import Generator
from dataclasses import replace
from pathlib import Path
from typing import Final

from capabilities.config.numbers import NUMBERS, Numbers
from deployments.ensemble.workload.model import Workload
from deployments.ensemble.workload.virtual_machine import ALONE, UEFI
from deployments.worker_interfaces import ExecCommand, Terminal
from workers.executors.base import Availability, Cause, Execution, ExecutorError
from workers.executors.order import ExecutionRequest
from workers.executors.process.executor import PROBES, ProcessExecutor
from workers.executors.process.state import hash_node_did
from workers.executors.vm import image
from workers.executors.vm.agent import AgentCommand, GuestAgent
from workers.executors.vm.firmware import find_uefi_firmware
from workers.executors.vm.guest import (
    add_disk_volume,
    build_cloud_init_seed,
    build_firmware_variables,
    build_qemu_command,
    keeps_disks,
    list_guest_disks,
    validate_disk_images,
)

# The only folder of a sandbox that counts as its disk.
WORK: Final = "/work"
FOLDER: Final = ("work", "vm")


def has_sandboxed_guests(home: Path) -> bool:
    """Say whether virtual machines in sandboxes are left."""
    return any(file.parts[-3] != PROBES for file in home.joinpath(*FOLDER).glob("*/*/status.json"))


class SandboxedVmExecutor(ProcessExecutor):
    """Runs virtual machines without a network; implements `workers.executors.base.Executor`."""

    name = "vm"
    needs_cgroups = True

    def __init__(
        self, node_did: str, home: Path, *, backend: str | None = None, numbers: Numbers = NUMBERS
    ) -> None:
        super().__init__(node_did, home, backend=backend, numbers=numbers)
        self.base = home.joinpath(*FOLDER)
        self.root = self.base / hash_node_did(node_did)
        self._locks = home / "run"

    def check_availability(self) -> Availability:
        """Say whether this machine has QEMU and can make sandboxes."""
        detail, hint = image.describe_missing_vm_support()
        if detail:
            return Availability(False, detail, hint)
        availability = super().check_availability()
        version = (
            f"QEMU {image.read_qemu_version()} on an emulated processor, "
            "without a network because Docker is missing"
        )
        platforms = [ALONE, UEFI] if find_uefi_firmware() else [ALONE]
        return (
            replace(availability, version=version, platforms=platforms)
            if availability.available
            else availability
        )

    def prepare(self, request: ExecutionRequest) -> None:
        """Check the images of the guest's disks, and that QEMU can run in a sandbox."""
        validate_disk_images(request)
        super().prepare(_build_sandbox_request(request))

    def start(self, request: ExecutionRequest) -> Execution:
        """Start the guest, or adopt it when it exists."""
        return super().start(_build_sandbox_request(add_disk_volume(request)))

    def open_terminal(self, execution_id: str, command: ExecCommand) -> Terminal:
        """Run a command through the guest agent."""
        if command.files or command.attach or not command.argv:
            detail = (
                "without Docker on the machine, a virtual machine's console can only be read; commands work"
            )
            raise ExecutorError(Cause.START_FAILED, detail)
        return AgentCommand(self._build_agent(execution_id), command)

    def kill_terminal(self, execution_id: str, handle: str) -> None:
        """Kill a command in the guest."""
        if handle:
            self._build_agent(execution_id).kill(int(handle))

    def open_archive(self, execution_id: str, path: str) -> tuple[str, Generator[bytes]]:
        """Raise ExecutorError: the files are on the guest's own disk."""
        raise ExecutorError(Cause.GONE, "a virtual machine keeps its files to itself")

    def _build_agent(self, execution_id: str) -> GuestAgent:
        def run(words: list[str]) -> bytes:
            argv = ("sh", "-c", image.ASK_AGENT, "ask-agent", *words)
            terminal = ProcessExecutor.open_terminal(self, execution_id, ExecCommand(argv=argv))
            try:
                terminal.close_input()
                pieces = iter(terminal.read, None)
                return b"".join(data for stream, data in pieces if stream == "stdout")
            finally:
                terminal.close()

        return GuestAgent(run, execution_id, self._locks)


def _build_sandbox_request(request: ExecutionRequest) -> ExecutionRequest:
    """Return the request for the sandbox with the guest."""
    if request.ports or request.workload.expose:
        detail = (
            "a virtual machine has no network on this machine, because Docker is missing: leave its ports out"
        )
        raise ExecutorError(Cause.START_FAILED, detail)
    seed, kept = dict(build_cloud_init_seed(request)), keeps_disks(request)
    folder = image.FOLDER if kept else WORK
    line = [
        *("sh", "-c", image.START_GUEST, "start-guest"),
        *(word for disk in list_guest_disks(request) for word in disk),
        "--",
        *build_qemu_command(request, kvm=False, seeded=bool(seed), folder=folder),
    ]
    environment = {"GUEST": folder, "KEPT": "1" if kept else ""} | seed | build_firmware_variables(request)
    variables = tuple(f"{name}={text}" for name, text in environment.items())
    return replace(request, workload=Workload(cmd=tuple(line), environment=variables))
