"""The executor `docker`: runs the containers of one node on one engine."""

from __future__ import annotations

import math
import shutil
import socket
import threading
from collections.abc import Callable, Generator, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path

from docker.errors import APIError, NotFound

from capabilities.config.numbers import NUMBERS
from capabilities.rules.full_disk import record_engine_roots
from deployments.access.logs.query import LogQuery
from deployments.access.logs.text import LogPiece
from deployments.access.subnet.rules.wire import Report
from deployments.access.worker_interfaces import ExecCommand, Terminal
from deployments.lifecycle.allocation.rules.names import NameLayout
from deployments.rules.browsing import PAUSE
from deployments.spec.ensemble.model import AllocationType
from deployments.spec.ensemble.workload.hooks import LifecycleHook, PreStartHook
from deployments.storage.secret.rules.masking import SecretMasks
from node.firewall.rules.egress import Egress
from node.machine.rules.engines import LINKS, SUBPATHS
from node.machine.rules.gpus import get_gpu_root
from node.workers.locks import hold_file_lock
from workers.executors.base import (
    EXECUTOR,
    LABEL,
    Availability,
    Cause,
    Execution,
    ExecutorError,
    ExternalContainer,
    Membership,
    State,
    Stats,
)
from workers.executors.defaults import Defaults
from workers.executors.docker import archive, browse, causes, events, logs, terminal, usage
from workers.executors.docker import recording as recorded
from workers.executors.docker.causes import Causes
from workers.executors.docker.engine import Engine, words
from workers.executors.docker.external_containers import ExternalContainers
from workers.executors.docker.feeding import Console, Input
from workers.executors.docker.hooks.exec_lock import ExecLock
from workers.executors.docker.hooks.pausing import Pause
from workers.executors.docker.hooks.rules import request_for
from workers.executors.docker.hooks.running import HookFailed, Hooks, Watch
from workers.executors.docker.launch import Launch
from workers.executors.docker.nvidia import Driver
from workers.executors.docker.recording import Recording, attach
from workers.executors.docker.rules import container as spec
from workers.executors.docker.rules import state
from workers.executors.docker.rules.documents import Container, Image
from workers.executors.docker.rules.endpoint import RESOLVER, Endpoint
from workers.executors.docker.rules.healthcheck import image_check
from workers.executors.docker.rules.limits import LIMITS
from workers.executors.docker.starting import volumes
from workers.executors.docker.starting.prepared import Preparations
from workers.executors.docker.starting.resuming import Resumptions
from workers.executors.docker.starting.subpaths import Leftovers
from workers.executors.docker.starting.trial import try_out
from workers.executors.docker.usage import Meter
from workers.executors.order import ExecutionRequest, Unnamed
from workers.images import base as base_image
from workers.images import pull
from workers.images.access import Private
from workers.images.base import REFERENCE
from workers.images.building.log import BuildLog, with_build
from workers.images.exchange import awaited
from workers.images.platforms import platforms
from workers.images.stock import Stock
from workers.images.supply import Images
from workers.network.firewall.firewall import Firewall
from workers.network.names.keeper import Keeper
from workers.network.names.memberships import Memberships
from workers.network.names.tool import Tool
from workers.network.tunnel.tunnels import Tunnels

LISTED_STATES = ("created", "dead", "removing")


class DockerExecutor(Defaults):
    """Runs containers of one node on a Docker Engine or Podman; implements `workers.executors.base.Executor`.

    `home` is DMS_HOME, and `bind_address` is the address on which published ports listen, empty for all.
    """

    name = "docker"
    # The image that the node builds for it, from programs of the machine.
    own_image = REFERENCE
    # Gives containers GPUs where the engine lacks NVIDIA's toolkit.
    driver = Driver.from_root(get_gpu_root())

    def __init__(
        self, node_did: str, home: Path, *, engine: Engine | None = None, bind_address: str = ""
    ) -> None:
        self._node_did = node_did
        self._home = home
        self._noted: Availability | None = None
        self._engine = engine or Engine()
        self._causes = Causes(home / "work" / "causes")
        self._resumptions = Resumptions(self._engine, node_did, home / "work" / "resumed", self._forget)
        self._recordings = home / "work" / "recorded"
        self._image_lock = home / "run" / "base-image.lock"
        self._private = Private(home / "work" / "images")
        self.stock = Stock(self._engine, node_did, self._private)
        self.firewall = Firewall(self._engine, node_did, home)
        self._networks = self.firewall.networks
        self._names = Keeper(self._engine, self._networks, node_did, home, bind_address=bind_address)
        self._memberships = Memberships(self._engine, self.firewall, node_did, home)
        self._tunnels = Tunnels(self._engine, Tool(self._engine, node_did, self._image_lock))
        self._built = home / "work" / "built"
        self._images = Images(
            self._engine,
            self.firewall,
            home,
            self._private,
            own=self.own_image,
            make_own=self._make_own_image,
        )
        self._preparations = Preparations(home / "work" / "prepared", self._forget)
        self._hooks = Hooks(self._engine, node_did, home)
        self._subpaths = Leftovers(self._engine, node_did, home / "work" / "subpaths")
        self._bind_address = bind_address
        self._meter = Meter(self._engine)
        self._external = ExternalContainers(self._engine)

    def availability(self) -> Availability:
        """Say whether the engine answers, and if not, what helps. Say also what it runs and what it cannot limit."""
        found = self._engine.availability()
        if not found.available:
            self._noted = None  # it may come back with another folder for its data
            return found
        if found != self._noted:
            with suppress(APIError, ExecutorError, OSError):
                record_engine_roots(self._home, *self._engine.data_folders())
                self._noted = found
        unlimited = [limit.what for name, limit in LIMITS.items() if name in self._engine.lacks]
        cannot = list(self._engine.traits.limitations)
        with suppress(ExecutorError):
            found = replace(found, router=self._memberships.engine_digest())
        return replace(found, platforms=platforms(self._engine), unlimited=unlimited, cannot=cannot)

    def prepare(self, request: ExecutionRequest) -> None:
        """Pull or build the image, and let the engine check the options, the user and the command."""
        self._admit(request)
        self._names.admit(request)
        with self._preparations.preparing(request):
            with BuildLog(self._built / self._container(request.execution_id), starts=False) as log:
                request, _ = self._images.provide(request, log, prepared=self._preparations.is_ready(request))
            request.ran(request.image)
            try_out(self._engine, request, self.driver, partial(self._images.obtain, request))
            for hook in request.workload.hooks_before_start:
                if hook.image:
                    self._images.provide(request_for(request, hook), log)

    def start(self, request: ExecutionRequest) -> Execution:
        """Create and start the container, or adopt it when it exists. A failed start leaves nothing behind."""
        self._admit(request)
        with BuildLog(self._built / self._container(request.execution_id), starts=True) as log:
            request, image = self._images.provide(request, log, prepared=self._preparations.is_ready(request))
            if paths := volumes.declared(self._engine, request, image):
                request = replace(request, mounts=(*request.mounts, *request.unnamed(paths)))
            self._subpaths.expect(request.mounts)
            with self._hooks.failing(request.execution_id, self.kill):
                launch = self._launch(request, image, partial(self._before_start, request, image, log))
        if self._resumptions.of(self._container(request.execution_id)) is None:
            if not launch.carried:  # else it has the image that it had, as a resumed one has
                request.ran(request.image)
        elif RESOLVER in (self._document(request.execution_id) or {}).get("Config", {}).get("Labels", ()):
            self._memberships.recall(request.network_of or request.deployment_id)
        self._preparations.started(request)
        with self._hooks.failing(request.execution_id, self.kill):
            self._hooks.after_start(request)
        return self.inspect(request.execution_id)

    def _admit(self, request: ExecutionRequest) -> None:
        if request.node_did != self._node_did:
            raise ExecutorError(Cause.CONFINEMENT, "the execution belongs to another node")
        spec.refuse_unconfined(request)
        if request.workload.links:
            self._engine.demand(LINKS)
        if any(mount.subpath for mount in request.mounts):
            self._engine.demand(SUBPATHS)
        self.firewall.admit(request)

    def _before_start(self, request: ExecutionRequest, image: Image, log: BuildLog, container: str) -> None:
        """Run the `pre_start` hooks once the container has its volumes, and begin to record its output."""

        def launch(own: ExecutionRequest, hook: PreStartHook) -> None:
            provided = self._images.provide(own, log) if hook.image else (own, image)
            self._launch(*provided, lambda _: None)

        self._hooks.before_start(request, launch)
        self._record(request, container)

    def _launch(self, request: ExecutionRequest, image: Image, before_start: Callable[[str], None]) -> Launch:
        launch = Launch(
            self._engine,
            self._networks,
            self._resumptions,
            request,
            home=self._home,
            bind_address=self._bind_address,
            image_id=image.get("Id", ""),
            obtain_image=partial(self._images.obtain, request),
            record=before_start,
            check=image_check(image.get("Config") or {}),
            driver=self.driver,
            endpoint=partial(self.firewall.endpoint, request, self._endpoint),
            await_firewall=partial(self.firewall.cover_endpoint, request),
        )
        launch.run()
        return launch

    def _endpoint(self, request: ExecutionRequest) -> Endpoint:
        endpoint = self._names.endpoint(request)
        if endpoint.others and endpoint.servers:
            self._memberships.expect(request.network_of or request.deployment_id)
        return endpoint

    def inspect(self, execution_id: str) -> Execution:
        """Return what the engine knows; the state is GONE when this node has no such container."""
        document = self._document(execution_id)
        if document is None:
            return Execution(execution_id, "", "", State.GONE, cause=Cause.GONE)
        remembered = self._causes.recall(execution_id)
        found = state.execution(document, remembered=remembered)
        since = state.memory_matters_since(found, ended_by_us=remembered is not None)
        if since and found.ended_at:
            oom = events.ran_out_of_memory(
                self._engine,
                str(document["Id"]),
                since_s=since.timestamp(),
                until_s=found.ended_at.timestamp(),
            )
            if oom:
                return state.execution(document, ran_out_of_memory=True)
        if remembered is None and (known := causes.with_engine(self._engine, found, state.kind(document))):
            return state.execution(document, remembered=known)
        codes = (*state.NOT_STARTED_CODES, *((state.CATATONIT_CODE,) if self._engine.traits.podman else ()))
        if found.cause is Cause.EXIT_CODE and found.exit_code in codes:
            stream = "stdout" if (document.get("Config") or {}).get("Tty") else "stderr"
            tail = b"".join(self.logs(execution_id, stream=stream, tail=1))
            return self._not_started(found, document, tail.decode(errors="replace"))
        return found

    def _not_started(self, found: Execution, document: Container, last_error: str) -> Execution:
        """Return the execution as `start_failed` if its last line says that its program never ran."""
        return state.not_started(found, document, last_error)

    def executions(self, node_did: str) -> list[Execution]:
        """Return all executions with the node's label. Running and ended ones come without times and causes.

        The engine answers no question about a single container while somebody copies files out of it.
        """
        with self._engine.errors("listing containers", Cause.ENGINE_UNREACHABLE):
            found = self._engine.client().containers(
                all=True, filters={"label": [f"{LABEL}.node={node_did}"]}
            )
        executions = []
        for document in found:
            marks = document.get("Labels") or {}
            if marks.get(EXECUTOR, "docker") != self.name:
                continue
            execution_id = self._resumptions.listed(document)
            if document.get("State") in LISTED_STATES and node_did == self._node_did:
                executions.append(self.inspect(execution_id))
                continue
            executions.append(state.listed(document, execution_id))
        return [execution for execution in executions if execution.state is not State.GONE]

    def before_stop(
        self,
        execution_id: str,
        hooks: Sequence[LifecycleHook],
        *,
        within_s: float,
        covers: SecretMasks,
        cancelled: Callable[[], bool],
    ) -> str:
        """Run hooks inside the container. Return why one has failed or was given up, or ""."""
        try:
            self._hooks.inside(execution_id, hooks, Watch(within_s, cancelled), covers)
        except HookFailed as failure:
            return str(failure)
        except OSError as error:  # a full disk must not prevent the stop that may free it
            return f"its pre_stop hooks could not run: {error.strerror}"
        return ""

    def stop(self, execution_id: str, grace_s: float) -> Execution:
        """Send the image's stop signal (usually SIGTERM), and SIGKILL after `grace_s`. Harmless after the end."""
        self._hooks.end(execution_id)
        found = self.inspect(execution_id)
        if found.state is not State.RUNNING:
            return found
        self._causes.remember(execution_id, Cause.STOPPED, "stopped on request")
        with self._engine.errors("stopping the container", Cause.ENGINE_UNREACHABLE), suppress(NotFound):
            path = f"/containers/{self._container(execution_id)}/stop"
            awaited(
                self._engine, path, within_s=grace_s + NUMBERS.docker_timeout_s, t=str(math.ceil(grace_s))
            )
        return self.inspect(execution_id)

    def gap(self, request: ExecutionRequest) -> str:
        """Return why this machine cannot pass the names of a running container to this one, or ""."""
        return self._names.gap(request)

    def arrange(self, deployment_id: str, layout: NameLayout) -> None:
        """Make the load balancers and the names in the deployment's network what the layout says."""
        self._names.arrange(deployment_id, layout)

    def join(self, wish: Membership) -> Report:
        """Have the bridges and the router that a plan wants here, and return the machine's report."""
        return self._memberships.join(wish)

    def leave(self, deployment_id: str) -> None:
        """Remove the deployment's router, and give its containers their lookups back."""
        self._memberships.leave(deployment_id)

    def joined(self) -> list[str]:
        """Return the deployments that have or had a router here."""
        return self._memberships.deployments()

    def drain(self, execution_id: str, within_s: float, quiet_s: float, alive: Callable[[], None]) -> None:
        """Pass new connections on to the container that has the same names, and wait for the open ones."""
        if (document := self._document(execution_id)) and document["State"].get("Running"):
            self._names.drain(document, within_s, quiet_s, alive)

    def listening(self, execution_id: str) -> frozenset[str] | None:
        """Return the container's open ports; None if they are not known."""
        document = self._document(execution_id)
        return self._names.listening(document) if document and document["State"].get("Running") else None

    def bridges_are_elsewhere(self) -> bool:
        """Say whether the engine is rootless, or runs on another kernel. Only valid after a call to the engine."""
        return self._engine.is_apart

    def tunnel(self, execution_id: str, address: str, port: int, timeout_s: float) -> socket.socket:
        """Connect to a port of the container through the engine."""
        document = self._running(execution_id)
        networks = document["NetworkSettings"].get("Networks") or {}
        if not address or address not in (network.get("IPAddress") for network in networks.values()):
            raise ExecutorError(
                Cause.START_FAILED, f"not asked: {address} is not an address of the allocation"
            )
        return self._tunnels.open(document, address, port, timeout_s)

    def dial(self, execution_id: str, host: str, port: int, timeout_s: float) -> socket.socket:
        """Connect to any host from the container's network."""
        return self._tunnels.open(self._running(execution_id), host, port, timeout_s)

    def _running(self, execution_id: str) -> Container:
        document = self._document(execution_id)
        if document is None or not (document.get("State") or {}).get("Running"):
            raise ExecutorError(Cause.GONE, "the container does not run")
        return document

    def kill(self, execution_id: str, cause: Cause, detail: str) -> None:
        """Send SIGKILL and store the cause. Harmless when the container does not run."""
        if self.inspect(execution_id).state is not State.RUNNING:
            return
        first = self._causes.remember(execution_id, cause, detail)
        with self._engine.errors("killing the container", Cause.ENGINE_UNREACHABLE):
            try:
                self._engine.client().kill(self._container(execution_id), signal="SIGKILL")
            except APIError as error:
                if error.status_code not in (404, 409):
                    raise
                if first:  # the container ended by itself in between, so this cause is not the true one
                    self._causes.forget(execution_id)

    def remove(self, execution_id: str) -> None:
        """Remove the container with its anonymous volumes. Harmless when it is gone."""
        if self._document(execution_id) is not None:
            with self._engine.errors("removing the container", Cause.ENGINE_UNREACHABLE):
                try:
                    self._engine.client().remove_container(self._container(execution_id), v=True, force=True)
                except NotFound:
                    pass
                except APIError as error:
                    if "already in progress" not in words(error):
                        raise
        self._forget(execution_id)

    def rescue_volumes(self, execution_id: str, unnamed: Unnamed, alive: Callable[[], None]) -> None:
        """Copy the engine's anonymous volumes of an ended container, which would go with it, into unnamed volumes."""
        if document := self._document(execution_id):
            volumes.rescue(self._engine, document, unnamed, alive)

    def _forget(self, execution_id: str) -> None:
        """Drop what is stored about an execution that has no container any more."""
        self._resumptions.drop(self._container(execution_id))
        self._recording(execution_id).remove()
        self._hooks.end(execution_id)
        self._hooks.journal(execution_id).remove()
        ExecLock(self._home, execution_id).remove()
        if (built := self._built / self._container(execution_id)).exists():
            # A worker that was killed may have left the container of a build.
            with suppress(APIError, ExecutorError):
                self._engine.client().remove_container(f"{built.name}{spec.BUILDS}", v=True, force=True)
            shutil.rmtree(built, ignore_errors=True)
        self._causes.forget(execution_id)
        self._meter.forget(execution_id)
        self._subpaths.remove()

    def guard(self, deployment_id: str, egress: Egress) -> None:
        """Give the deployment's networks this egress."""
        self.firewall.guard(deployment_id, egress)

    def prepare_deployment(self, deployment_id: str) -> None:
        """Create the deployment's network, with its rules. The engine needs a tenth of a second for it."""
        self.firewall.cover(deployment_id, [self._networks.ensure(deployment_id)])

    def stand_by(self, *, wanted: bool) -> None:
        """Have a network ready for the next deployment, or remove it."""
        self.firewall.stand_by(wanted=wanted)

    def remove_deployment(self, deployment_id: str, kept: Sequence[str] = ()) -> None:
        """Remove the deployment's networks, and its containers but the `kept`. ExecutorError while some run."""
        self._preparations.clear(deployment_id)
        self._resumptions.clear(deployment_id, kept)
        self._memberships.end(deployment_id)
        self._names.clear(deployment_id)
        self.firewall.forget(deployment_id)

    def deployments(self, node_did: str) -> list[str]:
        """Return the ids of the deployments that still have a network, a router, an egress or a preparation here."""
        stored = (*self._preparations.deployments(), *self.firewall.deployments())
        return list(
            dict.fromkeys([*self._networks.deployments(node_did), *stored, *self._memberships.strays()])
        )

    def pieces(
        self, execution_id: str, query: LogQuery, stopped: Callable[[], bool] = lambda: False
    ) -> Iterator[list[LogPiece]]:
        """Yield the log with its times. It begins with the output of the build, if there was one."""
        journal = self._hooks.journal(execution_id)
        rest = partial(self._with_build, execution_id, stopped=stopped)
        return journal.merged(query, rest, stopped) if journal.folder.exists() else rest(query)

    def _with_build(
        self, execution_id: str, query: LogQuery, stopped: Callable[[], bool]
    ) -> Iterator[list[LogPiece]]:
        build = self._built / self._container(execution_id)
        rest = partial(self._pieces, execution_id, stopped=stopped)
        return with_build(build, query, rest, stopped) if build.exists() else rest(query)

    def _pieces(
        self, execution_id: str, query: LogQuery, stopped: Callable[[], bool]
    ) -> Iterator[list[LogPiece]]:
        """Yield the log of the container, from the recording if there is one, else from the engine."""
        recording, container = self._recording(execution_id), self._container(execution_id)
        if not recording.exists:
            return logs.read(self._engine, container, query, stopped, recording.begins)

        def runs() -> bool:
            document = self._document(execution_id)
            return bool(document and document["State"].get("Running"))

        return recorded.read(self._engine, container, recording, query, runs=runs, stopped=stopped)

    def packed(self, execution_id: str, path: str) -> tuple[str, Generator[bytes]]:
        """Return a file or folder of the container as a tar archive, also of an ended one."""
        document = self._document(execution_id)
        if document is None:
            raise ExecutorError(Cause.GONE, "the container no longer exists")
        return archive.packed(self._engine, document, path)

    def open_terminal(self, execution_id: str, command: ExecCommand) -> Terminal:
        """Run a command inside the container, with the same user, limits and namespaces."""
        document = self._running(execution_id)
        if command.files == PAUSE:
            return Pause(self._engine, str(document["Id"]), self._home, execution_id)
        if command.files:
            return browse.inside(self._engine, document, command)
        if command.attach and command.tty:
            return Console(self._engine, document, command)
        if command.attach:
            return Input(self._engine, document)
        return terminal.opened(self._engine, document, command, ExecLock(self._home, execution_id))

    def end_terminal(self, execution_id: str, handle: str) -> None:
        """End the processes that a terminal left behind in the container."""
        document = self._document(execution_id)
        if document is not None and (document.get("State") or {}).get("Running"):
            with ExecLock(self._home, execution_id).starting():
                terminal.ended(self._engine, document, handle)

    def disk_used_bytes(self, execution_id: str) -> int:
        """Return the bytes written to the container's layer and to its image's volumes; 0 when it is gone."""
        document = self._document(execution_id, size=True)
        if not document:
            return 0
        return self._meter.disks.note(execution_id, usage.written_bytes(document))

    def fullest_folder(self, execution_id: str) -> str:
        """Return the folder in which the container has written most, as far as this process may read it."""
        return usage.fullest_folder(self._document(execution_id) or {})

    def stats(self, execution_ids: Iterable[str]) -> dict[str, Stats]:
        """Return what each running container uses, read from its control groups if possible, else from the engine."""
        return self._meter.read({key: self._container(key) for key in execution_ids})

    def external_containers(self, node_did: str) -> list[ExternalContainer]:
        """Return the engine's containers without this node's label."""
        return self._external.look(node_did)

    def watch(self, node_did: str, ended: Callable[[str], None], stop: threading.Event) -> None:
        """Block and call `ended(execution_id)` for each execution that has ended or ends, until `stop`."""

        def ended_now() -> list[str]:
            return [e.execution_id for e in self.executions(node_did) if e.state is State.EXITED]

        def of(attributes: Mapping[str, str]) -> str:
            return self._resumptions.execution_id(attributes.get("name", ""), attributes)

        events.watch(
            self._engine, node_did, ended, stop, ended_now=ended_now, executor=self.name, execution_of=of
        )

    def own_images_build(self) -> None:
        """Build the node's own images if they are missing, so that no deployment has to wait for that."""
        with hold_file_lock(self._image_lock), self._engine.errors("building the node's own images"):
            base_image.complete(self._engine.client(), timeout_s=NUMBERS.docker_pull_timeout_s)

    def _make_own_image(self, request: ExecutionRequest) -> None:
        pull.obtain(
            self._engine,
            request.workload.image,
            lock_path=self._image_lock,
            timeout_s=NUMBERS.docker_pull_timeout_s,
            progress=request.progress,
            cancelled=request.cancelled,
        )

    def _record(self, request: ExecutionRequest, container: str) -> None:
        """Record the output of a task, because a person may need every byte of it and without delay.

        A recording needs the engine's frames, which a terminal does not have.
        """
        if request.type == AllocationType.TASK and not request.workload.tty:
            folder = self._recording(request.execution_id).folder
            attach(self._engine, container, folder, request.covers)

    def _recording(self, execution_id: str) -> Recording:
        name = self._container(execution_id)
        return Recording(self._recordings / name, self._resumptions.log_since(name))

    def _container(self, execution_id: str) -> str:
        return spec.container_name(self._node_did, execution_id)

    def _document(self, execution_id: str, *, size: bool = False) -> Container | None:
        """Return the engine's document of the container, or None when it is gone or belongs to another node."""
        with self._engine.errors("inspecting the container", Cause.ENGINE_UNREACHABLE):
            client = self._engine.client()
            try:
                name = self._container(execution_id)
                document: Container
                if size:
                    path = f"/containers/{name}/json"
                    timeout_s = NUMBERS.docker_timeout_s
                    response = self._engine.open("GET", path, params={"size": "1"}, read_timeout_s=timeout_s)
                    document = response.json()
                else:
                    document = client.inspect_container(name)
            except NotFound:
                return None
        marks = (document.get("Config") or {}).get("Labels") or {}
        return self._resumptions.present(document) if marks.get(f"{LABEL}.node") == self._node_did else None
