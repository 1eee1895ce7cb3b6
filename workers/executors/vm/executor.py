"""The executor `vm`: containers with QEMU, whose terminal is the serial console of the guest."""

import socket
import threading
from collections.abc import Callable, Collection, Generator
from contextlib import suppress
from dataclasses import replace
from functools import cached_property
from urllib.parse import quote

from capabilities.config.numbers import NUMBERS
from capabilities.rules.file_locks import hold_file_lock
from deployments.ensemble.workload.virtual_machine import KVM, UEFI
from deployments.worker_interfaces import ExecCommand, Terminal
from workers.docker.engine import Engine
from workers.docker.executor import DockerExecutor
from workers.docker.hijack import open_hijacked_stream
from workers.docker.rules.documents import Container
from workers.docker.streams import iter_frames
from workers.docker.terminal import iter_socket_chunks
from workers.executors.base import (
    Availability,
    Cause,
    Execution,
    ExecutionState,
    ExecutorError,
    ExternalContainer,
)
from workers.executors.order import ExecutionRequest, UnnamedVolumeFactory
from workers.executors.vm import image
from workers.executors.vm.agent import AgentCommand, GuestAgent
from workers.executors.vm.firmware import find_uefi_firmware
from workers.executors.vm.forwarder import Forwarders
from workers.executors.vm.guest import add_disk_volume, build_vm_container_request, validate_disk_images
from workers.networks.names.tool import NetlinkTool
from workers.probes.kvm import find_kvm_group

LEAVE = b"\x1d"  # Ctrl-], as in telnet
INTERRUPT = b"\x03"
GREETING = (
    b"This is the console of a virtual machine. Press Enter to see its prompt, and Ctrl-] to leave.\r\n"
)


class SerialConsole:
    """A session at the console; implements `deployments.worker_interfaces.Terminal`.

    Several sessions see the same output and may all type. The guest does not notice when one ends.
    """

    handle = ""

    def __init__(self, engine: Engine, document: Container) -> None:
        path = f"/containers/{quote(str(document['Id']))}/attach?stream=1&stdin=1&stdout=1"
        self._connection, buffered = open_hijacked_stream(engine, path, {})
        self._pieces = iter_frames(iter_socket_chunks(self._connection, buffered))
        self._greeted = False
        self._closing = threading.Lock()

    def read(self) -> tuple[str, bytes] | None:
        """Return the next output; None after the guest has ended or somebody has pressed Ctrl-]."""
        if not self._greeted:
            self._greeted = True
            return "stdout", GREETING
        piece = next(self._pieces, None)
        return None if piece is None else ("stdout", piece[1])

    def write(self, data: bytes) -> None:
        """Type at the console. Ctrl-] ends the session."""
        typed, leave, _ = data.partition(LEAVE)
        with suppress(OSError):
            self._connection.sendall(typed)
            if leave:
                self._connection.shutdown(socket.SHUT_RDWR)

    def close_input(self) -> None:
        """Do nothing: a console has no end of its input."""

    def resize(self, rows: int, columns: int) -> None:
        """Do nothing: a serial console does not know the size of its window."""

    def signal(self, name: str) -> None:
        """Press Ctrl-C for an interrupt; the guest knows no other signals."""
        if name == "INT":
            self.write(INTERRUPT)

    def wait(self) -> int:
        """Return 0: a console has no exit code."""
        return 0

    def close(self) -> None:
        """End the session."""
        with self._closing:
            with suppress(OSError):
                self._connection.shutdown(socket.SHUT_RDWR)
            self._connection.close()


class VmExecutor(DockerExecutor):
    """Runs virtual machines of one node; implements `workers.executors.base.Executor`."""

    name = "vm"
    own_image = image.REFERENCE

    def check_availability(self) -> Availability:
        """Say whether the engine answers and the machine has QEMU."""
        detail, hint = image.describe_missing_vm_support()
        if detail:
            return Availability(False, detail, hint)
        availability = super().check_availability()
        if not availability.available:
            return replace(availability, detail=f"virtual machines run in containers: {availability.detail}")
        kvm = self._kvm_group is not None
        acceleration = "with KVM" if kvm else "on an emulated processor"
        platforms = [name for name, supported in ((KVM, kvm), (UEFI, find_uefi_firmware())) if supported]
        return replace(
            availability, version=f"QEMU {image.read_qemu_version()} {acceleration}", platforms=platforms
        )

    def prepare(self, request: ExecutionRequest) -> None:
        """Check the images of the guest's disks, and make the image with QEMU."""
        validate_disk_images(request)
        super().prepare(build_vm_container_request(request, kvm_group=self._kvm_group))

    def start(self, request: ExecutionRequest) -> Execution:
        """Start the guest, or adopt it when it exists."""
        request = add_disk_volume(request)
        # The engine cannot fill new volumes of a container with a read-only system.
        request = replace(request, mounts=tuple(replace(mount, new=False) for mount in request.mounts))
        started = super().start(build_vm_container_request(request, kvm_group=self._kvm_group))
        if started.state is not ExecutionState.RUNNING:
            return started
        if problem := self._forwarders.start(
            request.deployment_id, self._get_container_name(request.execution_id)
        ):
            started = self.inspect(request.execution_id)
            if started.state is ExecutionState.RUNNING:
                note = f"others reach only its published ports and those in expose: {problem}"
                return replace(started, notes=(*started.notes, note))
        return started

    def remove(self, execution_id: str) -> None:
        """Remove the guest with its port forwarder. Harmless when they are gone."""
        self._forwarders.remove(self._get_container_name(execution_id))
        super().remove(execution_id)

    def find_listening_ports(self, execution_id: str) -> frozenset[str] | None:
        """Return the published ports. Any other one is open only because a neighbour has tried it."""
        document = self._find_container(execution_id)
        ports = super().find_listening_ports(execution_id)
        return ports & {*(document["Config"].get("ExposedPorts") or ())} if ports and document else ports

    @cached_property
    def _forwarders(self) -> Forwarders:
        return Forwarders(self._engine, NetlinkTool(self._engine, self._node_did, self._image_lock))

    @cached_property
    def _kvm_group(self) -> int | None:
        """The group that may use KVM; None where the processor must be emulated."""
        return find_kvm_group()

    def open_terminal(self, execution_id: str, command: ExecCommand) -> Terminal:
        """Run a command through the guest agent. Without a command, open the console."""
        document = self._find_container(execution_id)
        if document is None or not (document.get("State") or {}).get("Running"):
            raise ExecutorError(Cause.GONE, "the virtual machine does not run")
        if command.files or command.attach:
            raise ExecutorError(Cause.START_FAILED, "a virtual machine keeps its files to itself: use SSH")
        if command.argv:
            return AgentCommand(self._build_agent(execution_id), command)
        return SerialConsole(self._engine, document)

    def kill_terminal(self, execution_id: str, handle: str) -> None:
        """Kill a command. The console ends with its connection and has no handle."""
        if handle:
            self._build_agent(execution_id).kill(int(handle))

    def _build_agent(self, execution_id: str) -> GuestAgent:
        container = self._get_container_name(execution_id)

        def run(words: list[str]) -> bytes:
            with self._engine.translate_errors("asking the guest agent"):
                client = self._engine.client()
                created_exec = client.exec_create(container, [image.ASK, *words], stderr=False)
                output: bytes = client.exec_start(created_exec["Id"])
                return output

        return GuestAgent(run, container, self._home / "run")

    def open_archive(self, execution_id: str, path: str) -> tuple[str, Generator[bytes]]:
        """Raise ExecutorError: the files are on the guest's own disk."""
        raise ExecutorError(Cause.GONE, "a virtual machine keeps its files to itself: use SSH")

    def open_changes(
        self, execution_id: str, folder: str, is_skipped: Callable[[bytes], bool]
    ) -> tuple[str, Generator[bytes], Collection[str]]:
        """Raise ExecutorError, as for any other archive."""
        return *self.open_archive(execution_id, folder), ()

    def rescue_volumes(
        self, execution_id: str, unnamed: UnnamedVolumeFactory, alive: Callable[[], None]
    ) -> None:
        """Do nothing: disks that are in no volume only hold the changes to an image outside the container."""

    def _detect_failed_start(self, execution: Execution, document: Container, last_error: str) -> Execution:
        """Return `start_failed` with the reason that `start-guest` gives when it cannot make a disk."""
        if not last_error.startswith("dms: "):
            return execution
        return replace(execution, cause=Cause.START_FAILED, detail=last_error.removeprefix("dms: ").strip())

    def list_deployments(self, node_did: str) -> list[str]:
        """Return nothing: the executor `docker` looks after the networks, which both use."""
        return []

    def keep_spare_network(self, *, wanted: bool) -> None:
        """Do nothing: the executor `docker` looks after the networks."""

    def list_external_containers(self, node_did: str) -> list[ExternalContainer]:
        """Return nothing: the executor `docker` lists them."""
        return []

    def _make_own_image(self, request: ExecutionRequest) -> None:
        request.progress("building the image")
        with (
            hold_file_lock(self._image_lock),
            self._engine.translate_errors(f"building {image.REFERENCE}", Cause.IMAGE_MISSING),
        ):
            image.ensure_vm_image(self._engine.client(), timeout_s=NUMBERS.docker_pull_timeout_s)
