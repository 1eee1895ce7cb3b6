"""The executor `vm`: containers with QEMU, which otherwise live like those of the executor `docker`."""

from __future__ import annotations

from collections.abc import Callable, Generator
from dataclasses import replace
from functools import cached_property

from capabilities.config.numbers import NUMBERS
from deployments.access.worker_interfaces import ExecCommand, Terminal
from deployments.spec.ensemble.workload.virtual_machine import KVM, UEFI
from node.workers.locks import hold_file_lock
from workers.executors.base import Availability, Cause, Execution, ExecutorError, ExternalContainer, State
from workers.executors.docker.executor import DockerExecutor
from workers.executors.docker.rules.documents import Container
from workers.executors.order import ExecutionRequest, Unnamed
from workers.executors.vm import image
from workers.executors.vm.agent import Agent, AgentCommand
from workers.executors.vm.console import Console
from workers.executors.vm.disks import demand_images
from workers.executors.vm.firmware import uefi
from workers.executors.vm.forwarder import Forwarders
from workers.executors.vm.guest import in_container
from workers.network.names.tool import Tool
from workers.probes.kvm import group_of_kvm


class VmExecutor(DockerExecutor):
    """Runs virtual machines of one node; implements `workers.executors.base.Executor`."""

    name = "vm"
    own_image = image.REFERENCE

    def availability(self) -> Availability:
        """Say whether the engine answers and the machine has QEMU."""
        detail, hint = image.lacking()
        if detail:
            return Availability(False, detail, hint)
        found = super().availability()
        if not found.available:
            return replace(found, detail=f"virtual machines run in containers: {found.detail}")
        kvm = self._kvm_group is not None
        way = "with KVM" if kvm else "on an emulated processor"
        platforms = [name for name, there in ((KVM, kvm), (UEFI, uefi())) if there]
        return replace(found, version=f"QEMU {image.version()} {way}", platforms=platforms)

    def prepare(self, request: ExecutionRequest) -> None:
        """Check the images of the guest's disks, and make the image with QEMU."""
        demand_images(request)
        super().prepare(in_container(request, kvm_group=self._kvm_group))

    def start(self, request: ExecutionRequest) -> Execution:
        """Start the guest, or adopt it when it exists."""
        # The engine cannot fill new volumes of a container with a read-only system.
        request = replace(request, mounts=tuple(replace(mount, new=False) for mount in request.mounts))
        started = super().start(in_container(request, kvm_group=self._kvm_group))
        if started.state is not State.RUNNING:
            return started
        if lacking := self._forwarders.start(request.deployment_id, self._container(request.execution_id)):
            started = self.inspect(request.execution_id)
            if started.state is State.RUNNING:
                note = f"others reach only its published ports and those in expose: {lacking}"
                return replace(started, notes=(*started.notes, note))
        return started

    def remove(self, execution_id: str) -> None:
        """Remove the guest with its port forwarder. Harmless when they are gone."""
        self._forwarders.remove(self._container(execution_id))
        super().remove(execution_id)

    def listening(self, execution_id: str) -> frozenset[str] | None:
        """Return the published ports. Any other one is open only because a neighbour has tried it."""
        document = self._document(execution_id)
        found = super().listening(execution_id)
        return found & {*(document["Config"].get("ExposedPorts") or ())} if found and document else found

    @cached_property
    def _forwarders(self) -> Forwarders:
        return Forwarders(self._engine, Tool(self._engine, self._node_did, self._image_lock))

    @cached_property
    def _kvm_group(self) -> int | None:
        """The group that may use KVM; None where the processor must be emulated."""
        return group_of_kvm()

    def open_terminal(self, execution_id: str, command: ExecCommand) -> Terminal:
        """Run a command through the guest agent. Without a command, open the console."""
        document = self._document(execution_id)
        if document is None or not (document.get("State") or {}).get("Running"):
            raise ExecutorError(Cause.GONE, "the virtual machine does not run")
        if command.files or command.attach:
            raise ExecutorError(Cause.START_FAILED, "a virtual machine keeps its files to itself: use SSH")
        if command.argv:
            return AgentCommand(self._agent(execution_id), command)
        return Console(self._engine, document)

    def end_terminal(self, execution_id: str, handle: str) -> None:
        """Kill a command. The console ends with its connection and has no handle."""
        if handle:
            self._agent(execution_id).kill(int(handle))

    def _agent(self, execution_id: str) -> Agent:
        container = self._container(execution_id)

        def run(words: list[str]) -> bytes:
            with self._engine.errors("asking the guest agent"):
                client = self._engine.client()
                made = client.exec_create(container, [image.ASK, *words], stderr=False)
                said: bytes = client.exec_start(made["Id"])
                return said

        return Agent(run, container, self._home / "run")

    def packed(self, execution_id: str, path: str) -> tuple[str, Generator[bytes]]:
        """Raise ExecutorError: the files are on the guest's own disk."""
        raise ExecutorError(Cause.GONE, "a virtual machine keeps its files to itself: use SSH")

    def rescue_volumes(self, execution_id: str, unnamed: Unnamed, alive: Callable[[], None]) -> None:
        """Do nothing: a guest's disk goes with its attempt, unless the ensemble mounts a volume for it."""

    def _not_started(self, found: Execution, document: Container, last_error: str) -> Execution:
        """Return `start_failed` with the reason that `start-guest` gives when it cannot make a disk."""
        if not last_error.startswith("dms: "):
            return found
        return replace(found, cause=Cause.START_FAILED, detail=last_error.removeprefix("dms: ").strip())

    def deployments(self, node_did: str) -> list[str]:
        """Return nothing: the executor `docker` looks after the networks, which both use."""
        return []

    def stand_by(self, *, wanted: bool) -> None:
        """Do nothing: the executor `docker` looks after the networks."""

    def external_containers(self, node_did: str) -> list[ExternalContainer]:
        """Return nothing: the executor `docker` lists them."""
        return []

    def _make_own_image(self, request: ExecutionRequest) -> None:
        request.progress("building the image")
        with (
            hold_file_lock(self._image_lock),
            self._engine.errors(f"building {image.REFERENCE}", Cause.IMAGE_MISSING),
        ):
            image.ensure(self._engine.client(), timeout_s=NUMBERS.docker_pull_timeout_s)
