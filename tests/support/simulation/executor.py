"""The stand-in for Docker's executor. `tests/integration/test_executor_contract.py` holds both to one contract."""

import socket
import tarfile
import threading
import time
from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from io import BytesIO
from pathlib import PurePosixPath
from queue import Queue

from deployments.logs.rules.query import LogQuery
from deployments.logs.rules.text import STREAM_NUMBERS, LogPiece
from tests.support.simulation.container import KILLED, Container
from tests.support.simulation.engine import Engine
from workers.executors.base import (
    AbsentPathError,
    Availability,
    Cause,
    Execution,
    ExecutionState,
    ExecutionStats,
    ExecutorError,
)
from workers.executors.defaults import BaseExecutor
from workers.executors.order import ExecutionRequest, UnnamedVolumeFactory

POLL_S = 0.5
HEALTHY_RESPONSE = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok"


class SimulatedExecutor(BaseExecutor):
    def __init__(self, name: str, engine: Engine) -> None:
        self.name = name
        self._engine = engine
        self._open_sockets: list[socket.socket] = []

    def check_availability(self) -> Availability:
        if self._engine.is_away:
            return Availability(False, "the container engine does not answer")
        return Availability(True, "simulated")

    def prepare(self, request: ExecutionRequest) -> None:
        with self._engine.answer("prepare"):
            self._engine.pull_image(request)

    def start(self, request: ExecutionRequest) -> Execution:
        with self._engine.answer("start"):
            self._engine.networks.add(request.deployment_id)
            container = self._engine.containers.get(request.execution_id)
            if container is None:
                self._engine.pull_image(request)
                with self._engine.answer("create"):
                    container = self._engine.create_container(request)
            if container.execution.state is ExecutionState.STARTING:
                if request.cancelled():
                    self._engine.remove(request.execution_id)
                    raise ExecutorError(Cause.STOPPED, "cancelled before the start")
                self._engine.start_container(container)
            return container.execution

    def inspect(self, execution_id: str) -> Execution:
        with self._engine.answer("inspect"):
            return self._describe(execution_id)

    def list_executions(self, node_did: str) -> list[Execution]:
        with self._engine.answer("list_executions"):
            return [container.execution for container in self._list_containers(node_did)]

    def watch(self, node_did: str, ended: Callable[[str], None], stop: threading.Event) -> None:
        """Report the containers that have ended, and then each end. The ends of an absent engine arrive later."""
        events: Queue[Container | None] = Queue()
        for container in self._list_containers(node_did):
            if container.execution.state is ExecutionState.EXITED:
                events.put(container)
        self._engine.watchers.append(events.put)
        threading.Thread(target=lambda: (stop.wait(), events.put(None))).start()
        try:
            while container := events.get():
                while self._engine.is_away:
                    time.sleep(POLL_S)
                if self._is_own(container, node_did):
                    ended(container.execution.execution_id)
        finally:
            self._engine.watchers.remove(events.put)

    def stop(self, execution_id: str, grace_s: float) -> Execution:
        with self._engine.answer("stop"):
            if container := self._find_running(execution_id):
                self._engine.stop_container(container, grace_s)
            return self._describe(execution_id)

    def remember_cause(self, execution_id: str, cause: Cause, detail: str) -> bool:
        container = self._engine.containers.get(execution_id)
        if container is None or container.remembered_cause:
            return False
        container.remembered_cause = cause, detail
        return True

    def kill(self, execution_id: str, cause: Cause, detail: str) -> None:
        with self._engine.answer("kill"):
            if container := self._find_running(execution_id):
                self.remember_cause(execution_id, cause, detail)
                container.exit(KILLED)

    def rescue_volumes(
        self, execution_id: str, unnamed: UnnamedVolumeFactory, alive: Callable[[], None]
    ) -> None:
        with self._engine.answer("rescue_volumes"):
            return

    def remove(self, execution_id: str) -> None:
        with self._engine.answer("remove"):
            self._engine.remove(execution_id)

    def read_stats(self, execution_ids: Iterable[str]) -> dict[str, ExecutionStats]:
        with self._engine.answer("read_stats"):
            running = filter(self._find_running, execution_ids)
            return {key: ExecutionStats(read_ns=time.monotonic_ns(), cpu_ns=0) for key in running}

    def measure_disk_usage(self, execution_id: str) -> int:
        container = self._engine.containers.get(execution_id)
        return container.disk_bytes if container else 0

    def read_log_pieces(
        self, execution_id: str, query: LogQuery, stopped: Callable[[], bool] = lambda: False
    ) -> Iterator[list[LogPiece]]:
        with self._engine.answer("read_log_pieces"):
            container = self._require_container(execution_id)
        pieces = _select_pieces(container.log, query)
        if query.tail is not None:
            pieces = pieces[max(0, len(pieces) - query.tail) :]
        while True:
            position, is_last = len(container.log), not (query.follow and container.is_running)
            if pieces:
                yield pieces
            if is_last or stopped():
                return
            time.sleep(POLL_S)
            pieces = _select_pieces(container.log[position:], query)

    def open_archive(self, execution_id: str, path: str) -> tuple[str, Generator[bytes]]:
        with self._engine.answer("open_archive"):
            container = self._require_container(execution_id)
        source, inside = container.resolve_path(path), PurePosixPath(container.working_directory, path)
        if not source.exists():
            raise AbsentPathError(f"{inside} in the container")
        archive = BytesIO()
        with tarfile.open(fileobj=archive, mode="w") as tar:
            tar.add(source, inside.name)
        return str(inside), (chunk for chunk in [archive.getvalue()])

    def run_inside(
        self,
        execution_id: str,
        argv: Sequence[str],
        *,
        timeout_s: float,
        max_bytes: int,
        user: str | None = None,
    ) -> tuple[int, bytes]:
        """Answer any command as a health check."""
        with self._engine.answer("run_inside"):
            container = self._find_running(execution_id)
            if container is None:
                raise ExecutorError(Cause.GONE, "the container does not run")
            return (0 if container.is_healthy else 1), b""

    def has_remote_bridges(self) -> bool:
        """Return True, so that the site connects through `open_tunnel`."""
        return True

    def open_tunnel(self, execution_id: str, address: str, port: int, timeout_s: float) -> socket.socket:
        """Answer any connection as a health check. The response is sent first, because nobody reads the request."""
        container = self._find_running(execution_id)
        if container is None or not container.is_healthy:
            raise ConnectionRefusedError("Connection refused")
        self.close()
        client, server = socket.socketpair()
        server.sendall(HEALTHY_RESPONSE)
        server.shutdown(socket.SHUT_WR)
        self._open_sockets.append(server)
        return client

    def prepare_deployment(self, deployment_id: str) -> None:
        with self._engine.answer("prepare_deployment"):
            self._engine.networks.add(deployment_id)

    def list_deployments(self, node_did: str) -> list[str]:
        with self._engine.answer("list_deployments"):
            return sorted(self._engine.networks)

    def remove_deployment(self, deployment_id: str, kept: Sequence[str] = ()) -> None:
        with self._engine.answer("remove_deployment"):
            if any(container.request.deployment_id == deployment_id for container in self._engine.running):
                raise ExecutorError(Cause.START_FAILED, "the network is in use", transient=True)
            self._engine.networks.discard(deployment_id)

    def close(self) -> None:
        while self._open_sockets:
            self._open_sockets.pop().close()

    def _is_own(self, container: Container, node_did: str) -> bool:
        return (container.request.executor, container.request.node_did) == (self.name, node_did)

    def _list_containers(self, node_did: str) -> list[Container]:
        return [
            container for container in self._engine.containers.values() if self._is_own(container, node_did)
        ]

    def _find_running(self, execution_id: str) -> Container | None:
        container = self._engine.containers.get(execution_id)
        return container if container and container.is_running else None

    def _require_container(self, execution_id: str) -> Container:
        if execution_id not in self._engine.containers:
            raise ExecutorError(Cause.GONE, "the container does not exist")
        return self._engine.containers[execution_id]

    def _describe(self, execution_id: str) -> Execution:
        if container := self._engine.containers.get(execution_id):
            return container.execution
        return Execution(execution_id, "", "", ExecutionState.GONE, cause=Cause.GONE)


def _select_pieces(pieces: Iterable[LogPiece], query: LogQuery) -> list[LogPiece]:
    since_ns = query.since.timestamp() * 1e9 if query.since else 0
    until_ns = query.until.timestamp() * 1e9 if query.until else float("inf")
    return [
        piece
        for piece in pieces
        if piece[1] in STREAM_NUMBERS[query.stream] and since_ns <= piece[0] <= until_ns
    ]
