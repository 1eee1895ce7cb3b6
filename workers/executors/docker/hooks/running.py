"""Runs hooks. The engine runs them on while no worker watches, and the next worker takes them up from the journal."""

from __future__ import annotations

import socket
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Final

from docker.errors import APIError, NotFound

from capabilities.config.numbers import NUMBERS
from deployments.access.logs.query import LogQuery
from deployments.access.logs.text import LogPiece
from deployments.spec.ensemble.workload.hooks import HOOK_MAX_S, PRE_START, LifecycleHook, PreStartHook
from deployments.storage.secret.rules.masking import SecretMasks
from node.machine.rules.quantities import format_byte_size
from workers.executors.base import Cause, ExecutorError
from workers.executors.docker import logs
from workers.executors.docker.engine import Engine, words
from workers.executors.docker.hijack import hijacked
from workers.executors.docker.hooks.exec_lock import ExecLock
from workers.executors.docker.hooks.journal import Journal
from workers.executors.docker.hooks.rules import execution_of, request_for
from workers.executors.docker.rules.container import container_name
from workers.executors.docker.streams import frames, pumping
from workers.executors.docker.terminal import chunks_of
from workers.executors.docker.usage import written_bytes
from workers.executors.order import ExecutionRequest

BEGUN: Final = "begun"
DONE: Final = "done"
PAUSE_S: Final = 0.1
DISK_EVERY_S: Final = 5.0


class HookFailed(Exception):
    """A hook has not succeeded. This is no ExecutorError, or the launch would discard the container with its log."""

    def __init__(self, cause: Cause, detail: str, *, transient: bool = False) -> None:
        super().__init__(detail)
        self.error = ExecutorError(cause, detail, transient=transient)


class Watch:
    """Ends the wait for a hook when its time is over, or when `cancelled()` is true."""

    def __init__(self, within_s: float, cancelled: Callable[[], bool]) -> None:
        self._within_s = within_s
        self._ends_at = time.monotonic() + within_s
        self._cancelled = cancelled

    def check(self, hook: LifecycleHook) -> bool:
        """Raise HookFailed if the wait is over. Else return False, as `stopped` of a stream does."""
        if self._cancelled():
            raise HookFailed(Cause.STOPPED, f"its {hook} was cancelled")
        if time.monotonic() > self._ends_at:
            raise HookFailed(Cause.START_FAILED, f"its {hook} did not end within {self._within_s:g} s")
        return False


class Hooks:
    """The hooks of one node's executions. Each method that runs some raises HookFailed at the first failure."""

    def __init__(self, engine: Engine, node_did: str, home: Path) -> None:
        self._engine = engine
        self._node_did = node_did
        self._home = home

    def journal(self, execution_id: str) -> Journal:
        """Return the journal of an execution. Its folder exists only if that has hooks."""
        return Journal(self._home / "work" / "hooks" / self._container(execution_id))

    @contextmanager
    def failing(self, execution_id: str, kill: Callable[[str, Cause, str], None]) -> Iterator[None]:
        """Turn the failure of a hook into that of the start, and end what runs. Without an engine, it may go on."""
        try:
            yield
        except HookFailed as failure:
            error = failure.error
            if error.cause is not Cause.ENGINE_UNREACHABLE:
                self.end(execution_id)
                kill(execution_id, error.cause, error.detail)
            raise error from None

    def before_start(
        self, request: ExecutionRequest, launch: Callable[[ExecutionRequest, PreStartHook], None]
    ) -> None:
        """Run each `pre_start` hook in a container of its own, which `launch` starts or adopts."""
        journal, watch = self.journal(request.execution_id), Watch(HOOK_MAX_S, request.cancelled)
        if request.workload.pre_start or request.workload.post_start or request.workload.pre_stop:
            journal.open()
        for hook in request.workload.hooks_before_start:
            if journal.noted(hook.name) == DONE:
                continue
            request.progress(f"runs its {hook}")
            journal.note(hook.name, BEGUN)
            own = request_for(request, hook)
            try:
                launch(own, hook)
                self._await_container(own, hook, journal, watch)
            except ExecutorError as error:
                raise _not_run(hook, error) from error
            journal.note(hook.name, DONE)
        self.end(request.execution_id)

    def after_start(self, request: ExecutionRequest) -> None:
        """Run the `post_start` hooks inside the container."""
        watch = Watch(HOOK_MAX_S, request.cancelled)
        for hook in request.workload.hooks_after_start:
            request.progress(f"runs its {hook}")
            try:
                self.inside(request.execution_id, [hook], watch, request.covers)
            except HookFailed as failure:
                if failure.error.cause is Cause.STOPPED:
                    return  # the container runs, so it gets an ordinary stop
                raise

    def inside(
        self, execution_id: str, hooks: Sequence[LifecycleHook], watch: Watch, covers: SecretMasks
    ) -> None:
        """Run hooks inside the container for as long as that runs. One that is given up ends with the container."""
        journal, container = self.journal(execution_id), self._container(execution_id)
        for hook in hooks:
            try:
                if journal.noted(hook.name) == DONE or not self._runs(container):
                    continue
                code = self._exec(execution_id, hook, watch, covers)
                if code and self._runs(container):
                    raise HookFailed(Cause.EXIT_CODE, f"exit code {code} from its {hook}")
            except ExecutorError as error:
                if error.cause is Cause.ENGINE_UNREACHABLE or self._runs(container):
                    raise _not_run(hook, error) from error
            journal.note(hook.name, DONE)

    def end(self, execution_id: str) -> None:
        """Remove the containers of an execution's hooks, also one that runs."""
        for hook in self.journal(execution_id).begun(PRE_START):
            name = self._container(execution_of(execution_id, hook))
            with self._engine.errors("removing the container of a hook", Cause.ENGINE_UNREACHABLE):
                try:
                    self._engine.client().remove_container(name, v=True, force=True)
                except APIError as error:
                    if error.status_code != 404 and "already in progress" not in words(error):
                        raise

    def _await_container(
        self, own: ExecutionRequest, hook: LifecycleHook, journal: Journal, watch: Watch
    ) -> None:
        name, measure_at = self._container(own.execution_id), time.monotonic() + DISK_EVERY_S

        def check() -> bool:
            nonlocal measure_at
            if time.monotonic() >= measure_at:
                self._demand_room(own, hook)
                measure_at = time.monotonic() + DISK_EVERY_S
            return watch.check(hook)

        while True:
            # A worker before this one may have stored the beginning.
            known_ns = max((at_ns for at_ns, _, _ in journal.pieces()[0]), default=0)
            log = logs.read(self._engine, name, LogQuery(follow=True, timestamps=True), check)
            journal.write(own.covers.mask_log(_after(known_ns, log)))
            with self._engine.errors("inspecting its container"):
                state = self._engine.client().inspect_container(name)["State"]
            if not state.get("Running"):
                break
            time.sleep(PAUSE_S)
        if code := state.get("ExitCode"):
            if state.get("OOMKilled"):
                raise HookFailed(
                    Cause.OOM_KILLED, f"its {hook} needed more memory than the allocation may use"
                )
            raise HookFailed(Cause.EXIT_CODE, f"exit code {code} from its {hook}")

    def _demand_room(self, own: ExecutionRequest, hook: LifecycleHook) -> None:
        """Apply the allocation's limit of disk: the node itself measures only allocations that run."""
        most = max(own.disk_bytes, own.disk_limit_bytes)
        path = f"/containers/{self._container(own.execution_id)}/json"
        with self._engine.errors("measuring its container"):
            answer = self._engine.open(
                "GET", path, params={"size": "1"}, read_timeout_s=NUMBERS.docker_timeout_s
            )
            used = written_bytes(answer.json())
        if used > most > 0:
            raise HookFailed(
                Cause.DISK_LIMIT,
                f"its {hook} wrote {format_byte_size(used)}, and may write {format_byte_size(most)}",
            )

    def _exec(self, execution_id: str, hook: LifecycleHook, watch: Watch, covers: SecretMasks) -> int:
        """Return the exit code of a hook. One that an earlier worker has started is awaited without its output."""
        journal, container = self.journal(execution_id), self._container(execution_id)
        key = journal.noted(hook.name)
        if not key or self._outcome(key) == (False, None):
            with ExecLock(self._home, execution_id).starting(), self._engine.errors("preparing the command"):
                key = self._engine.client().exec_create(
                    container,
                    list(hook.cmd),
                    user=hook.user,
                    privileged=hook.privileged,
                    environment=list(hook.environment),
                    workdir=hook.working_directory or None,
                )["Id"]
                journal.note(hook.name, key)
                connection, begun = hijacked(
                    self._engine, f"/exec/{key}/start", {"Detach": False, "Tty": False}
                )
            journal.write(covers.mask_log(_output(connection, begun, partial(watch.check, hook))))
        while (code := self._outcome(key)[1]) is None:
            watch.check(hook)
            if not self._runs(container):
                return 0
            time.sleep(PAUSE_S)
        return code

    def _outcome(self, key: str) -> tuple[bool, int | None]:
        """Return whether a command runs, and its exit code once it has one."""
        with self._engine.errors("inspecting the command", Cause.ENGINE_UNREACHABLE), suppress(NotFound):
            state = self._engine.client().exec_inspect(key)
            return (True, None) if state.get("Running") else (False, state.get("ExitCode"))
        return False, None

    def _runs(self, container: str) -> bool:
        with self._engine.errors("inspecting the container", Cause.ENGINE_UNREACHABLE), suppress(NotFound):
            return bool(self._engine.client().inspect_container(container)["State"].get("Running"))
        return False

    def _container(self, execution_id: str) -> str:
        return container_name(self._node_did, execution_id)


def _output(connection: socket.socket, begun: bytes, stopped: Callable[[], bool]) -> Iterator[list[LogPiece]]:
    def end() -> None:
        with suppress(OSError):
            connection.shutdown(socket.SHUT_RDWR)

    pieces = ((time.time_ns(), stream, text) for stream, text in frames(chunks_of(connection, begun)))
    with closing(connection):
        yield from pumping(pieces, stopped, end)


def _not_run(hook: LifecycleHook, error: ExecutorError) -> HookFailed:
    return HookFailed(error.cause, f"its {hook} could not run: {error.detail}", transient=error.transient)


def _after(known_ns: int, batches: Iterator[list[LogPiece]]) -> Iterator[list[LogPiece]]:
    return ([piece for piece in batch if piece[0] > known_ns] for batch in batches)
