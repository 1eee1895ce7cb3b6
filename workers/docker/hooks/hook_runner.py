"""Runs hooks and keeps a journal of their progress and output, from which the next worker resumes them."""

import shutil
import socket
import struct
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from dataclasses import replace
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import Final

from docker.errors import APIError, NotFound

from capabilities.config.numbers import NUMBERS
from capabilities.rules.atomic_files import write_atomically
from deployments.ensemble.workload.hooks import HOOK_MAX_S, PRE_START, LifecycleHook, PreStartHook
from deployments.logs.rules.query import LogQuery
from deployments.logs.rules.text import STREAM_NUMBERS, LogPiece
from deployments.secrets.rules.masking import SecretMasks
from node.machines.rules.quantities import format_byte_size
from workers.docker import logs
from workers.docker.engine import Engine, describe_api_error
from workers.docker.hijack import open_hijacked_stream
from workers.docker.hooks.backup_pause import ExecLock
from workers.docker.hooks.rules import build_hook_request, format_hook_execution_id
from workers.docker.rules.container import format_container_name
from workers.docker.streams import HEADER_BYTES, iter_frames, read_batches_in_thread
from workers.docker.terminal import iter_socket_chunks
from workers.docker.usage import measure_written_bytes
from workers.executors.base import Cause, ExecutorError
from workers.executors.order import ExecutionRequest
from workers.logs.files import skip_first_lines

BEGUN: Final = "begun"
DONE: Final = "done"
PAUSE_S: Final = 0.1
DISK_EVERY_S: Final = 5.0

OUTPUT: Final = "output"
OUTPUT_MAX_BYTES: Final = 1 << 20
TRUNCATION_NOTICE: Final = b"\ndms: further output of the hooks is not kept\n"
# The head of one of the engine's frames, and the time with which the payload begins here.
_HEAD: Final = struct.Struct(">BxxxIQ")
_TIME_BYTES: Final = _HEAD.size - HEADER_BYTES

Reader = Callable[[LogQuery], Iterator[list[LogPiece]]]


class HookJournal:
    """A folder with a note for each hook that has begun, so that the next worker runs none of them twice."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder

    def open(self) -> None:
        """Make the folder. From then on, readers of the log look for the output of hooks."""
        self.folder.mkdir(parents=True, exist_ok=True, mode=0o700)

    def record_progress(self, hook: str, text: str) -> None:
        """Store how far a hook has come."""
        self.open()
        write_atomically(self.folder / hook, text)

    def read_progress(self, hook: str) -> str:
        """Return the note about a hook; an empty text if it has not begun."""
        try:
            return (self.folder / hook).read_text()
        except FileNotFoundError:
            return ""

    def list_started_hooks(self, kind: str) -> list[str]:
        """Return the hooks of one kind that have a note."""
        return [path.name for path in self.folder.glob(f"{kind}*")]

    def remove(self) -> None:
        """Delete the notes and the output."""
        shutil.rmtree(self.folder, ignore_errors=True)

    def write(self, batches: Iterable[list[LogPiece]]) -> None:
        """Append the output of one hook while it arrives, and end its last lines."""
        last: dict[int, LogPiece] = {}
        with (self.folder / OUTPUT).open("ab", buffering=0) as file:

            def append(at_ns: int, stream: int, text: bytes) -> None:
                if (free_bytes := OUTPUT_MAX_BYTES - file.tell()) > 0:
                    text = (
                        text if len(text) + _HEAD.size < free_bytes else text[:free_bytes] + TRUNCATION_NOTICE
                    )
                    file.write(_HEAD.pack(stream, _TIME_BYTES + len(text), at_ns) + text)

            try:
                for piece in (piece for batch in batches for piece in batch if piece[1] and piece[2]):
                    append(*piece)
                    last[piece[1]] = piece
            finally:
                for at_ns, stream, text in last.values():
                    if not text.endswith(b"\n"):
                        append(at_ns, stream, b"\n")

    def read_output(self, start: int = 0) -> tuple[list[LogPiece], int]:
        """Return the output after `start` bytes of the file, and the position behind it."""
        try:
            with (self.folder / OUTPUT).open("rb") as file:
                file.seek(start)
                data = file.read()
        except FileNotFoundError:
            return [], start
        pieces = [
            (int.from_bytes(body[:_TIME_BYTES], "big"), stream, body[_TIME_BYTES:])
            for stream, body in iter_frames([data])
        ]
        return pieces, start + len(data)

    def merge_into_log(
        self, query: LogQuery, read_log: Reader, stopped: Callable[[], bool]
    ) -> Iterator[list[LogPiece]]:
        """Yield the log that `read_log` returns, with the output of the hooks at its times."""
        if query.follow:
            # The first part ends by itself, so the output of a hook does not wait for the container's next line.
            now = datetime.now(UTC)
            yield from self.merge_into_log(
                replace(query, follow=False, until=min(now, query.until or now)), read_log, stopped
            )
            later = replace(query, tail=None, since=max(now, query.since or now))
            yield from self._interleave(later, read_log, stopped)
        elif query.tail is None:
            yield from self._interleave(query, read_log, stopped)
        else:
            pieces = [piece for batch in self._interleave(query, read_log, stopped) for piece in batch]
            lines = sum(text.count(b"\n") for _, _, text in pieces)
            lines += bool(pieces) and not pieces[-1][2].endswith(b"\n")
            if last := list(skip_first_lines(pieces, lines - query.tail)):
                yield last

    def _interleave(
        self, query: LogQuery, read_log: Reader, stopped: Callable[[], bool]
    ) -> Iterator[list[LogPiece]]:
        waiting: list[LogPiece] = []
        position = 0

        def take_due(until_ns: float) -> list[LogPiece]:
            nonlocal waiting, position
            new, position = self.read_output(position)
            waiting += (piece for piece in new if _matches_query(piece, query))
            pieces = [piece for piece in waiting if piece[0] <= until_ns]
            waiting = [piece for piece in waiting if piece[0] > until_ns]
            return pieces

        for batch in read_log(query):
            hook_pieces = take_due(max((at_ns for at_ns, _, _ in batch), default=0))
            yield sorted([*hook_pieces, *batch], key=lambda piece: piece[0]) if hook_pieces else batch
        if not stopped() and (hook_pieces := take_due(float("inf"))):
            yield hook_pieces


class HookFailedError(Exception):
    """A hook has not succeeded. This is no ExecutorError, or the launch would discard the container with its log."""

    def __init__(self, cause: Cause, detail: str, *, reason: ExecutorError | None = None) -> None:
        super().__init__(detail)
        self.error = reason.with_detail(detail) if reason else ExecutorError(cause, detail)


class HookDeadline:
    """Ends the wait for a hook when its time is over, or when `cancelled()` is true."""

    def __init__(self, within_s: float, cancelled: Callable[[], bool]) -> None:
        self._within_s = within_s
        self._ends_at = time.monotonic() + within_s
        self._cancelled = cancelled

    def check(self, hook: LifecycleHook) -> bool:
        """Raise HookFailedError if the wait is over. Else return False, as `stopped` of a stream does."""
        if self._cancelled():
            raise HookFailedError(Cause.STOPPED, f"its {hook} was cancelled")
        if time.monotonic() > self._ends_at:
            raise HookFailedError(Cause.START_FAILED, f"its {hook} did not end within {self._within_s:g} s")
        return False


class HookRunner:
    """The hooks of one node's executions. Each method that runs some raises HookFailedError at the first failure."""

    def __init__(self, engine: Engine, node_did: str, home: Path) -> None:
        self._engine = engine
        self._node_did = node_did
        self._home = home

    def get_journal(self, execution_id: str) -> HookJournal:
        """Return the journal of an execution. Its folder exists only if that has hooks."""
        return HookJournal(self._home / "work" / "hooks" / self._get_container_name(execution_id))

    @contextmanager
    def abort_start_on_failure(
        self, execution_id: str, kill: Callable[[str, Cause, str], None]
    ) -> Iterator[None]:
        """Turn the failure of a hook into that of the start, and end what runs. Without an engine, it may go on."""
        try:
            yield
        except HookFailedError as failure:
            error = failure.error
            if error.cause is not Cause.ENGINE_UNREACHABLE:
                self.remove_containers(execution_id)
                kill(execution_id, error.cause, error.detail)
            raise error from None

    def run_pre_start(
        self, request: ExecutionRequest, launch: Callable[[ExecutionRequest, PreStartHook], None]
    ) -> None:
        """Run each `pre_start` hook in a container of its own, which `launch` starts or adopts."""
        journal, deadline = (
            self.get_journal(request.execution_id),
            HookDeadline(HOOK_MAX_S, request.cancelled),
        )
        if request.workload.pre_start or request.workload.post_start or request.workload.pre_stop:
            journal.open()
        for hook in request.workload.hooks_before_start:
            if journal.read_progress(hook.name) == DONE:
                continue
            request.progress(f"runs its {hook}")
            journal.record_progress(hook.name, BEGUN)
            hook_request = build_hook_request(request, hook)
            try:
                launch(hook_request, hook)
                self._await_container(hook_request, hook, journal, deadline)
            except ExecutorError as error:
                raise _build_hook_error(hook, error) from error
            journal.record_progress(hook.name, DONE)
        self.remove_containers(request.execution_id)

    def run_post_start(self, request: ExecutionRequest) -> None:
        """Run the `post_start` hooks inside the container."""
        deadline = HookDeadline(HOOK_MAX_S, request.cancelled)
        for hook in request.workload.hooks_after_start:
            request.progress(f"runs its {hook}")
            try:
                self.run_in_container(request.execution_id, [hook], deadline, request.covers)
            except HookFailedError as failure:
                if failure.error.cause is Cause.STOPPED:
                    return  # the container runs, so it gets an ordinary stop
                raise

    def run_in_container(
        self, execution_id: str, hooks: Sequence[LifecycleHook], deadline: HookDeadline, covers: SecretMasks
    ) -> None:
        """Run hooks inside the container for as long as that runs. One that is given up ends with the container."""
        journal, container = self.get_journal(execution_id), self._get_container_name(execution_id)
        for hook in hooks:
            try:
                if journal.read_progress(hook.name) == DONE or not self._is_running(container):
                    continue
                code = self._exec(execution_id, hook, deadline, covers)
                if code and self._is_running(container):
                    raise HookFailedError(Cause.EXIT_CODE, f"exit code {code} from its {hook}")
            except ExecutorError as error:
                if error.cause is Cause.ENGINE_UNREACHABLE or self._is_running(container):
                    raise _build_hook_error(hook, error) from error
            journal.record_progress(hook.name, DONE)

    def remove_containers(self, execution_id: str) -> None:
        """Remove the containers of an execution's hooks, also one that runs."""
        for hook in self.get_journal(execution_id).list_started_hooks(PRE_START):
            name = self._get_container_name(format_hook_execution_id(execution_id, hook))
            with self._engine.translate_errors("removing the container of a hook", Cause.ENGINE_UNREACHABLE):
                try:
                    self._engine.client().remove_container(name, v=True, force=True)
                except APIError as error:
                    if error.status_code != 404 and "already in progress" not in describe_api_error(error):
                        raise

    def _await_container(
        self,
        hook_request: ExecutionRequest,
        hook: LifecycleHook,
        journal: HookJournal,
        deadline: HookDeadline,
    ) -> None:
        name, measure_at = (
            self._get_container_name(hook_request.execution_id),
            time.monotonic() + DISK_EVERY_S,
        )

        def check() -> bool:
            nonlocal measure_at
            if time.monotonic() >= measure_at:
                self._enforce_disk_limit(hook_request, hook)
                measure_at = time.monotonic() + DISK_EVERY_S
            return deadline.check(hook)

        while True:
            # A worker before this one may have stored the beginning.
            known_ns = max((at_ns for at_ns, _, _ in journal.read_output()[0]), default=0)
            log = logs.read_engine_log(self._engine, name, LogQuery(follow=True, timestamps=True), check)
            journal.write(hook_request.covers.mask_log(_skip_until(known_ns, log)))
            with self._engine.translate_errors("inspecting its container"):
                state = self._engine.client().inspect_container(name)["State"]
            if not state.get("Running"):
                break
            time.sleep(PAUSE_S)
        if code := state.get("ExitCode"):
            if state.get("OOMKilled"):
                raise HookFailedError(
                    Cause.OOM_KILLED, f"its {hook} needed more memory than the service may use"
                )
            raise HookFailedError(Cause.EXIT_CODE, f"exit code {code} from its {hook}")

    def _enforce_disk_limit(self, hook_request: ExecutionRequest, hook: LifecycleHook) -> None:
        """Apply the allocation's limit of disk: the node itself measures only allocations that run."""
        limit_bytes = max(hook_request.disk_bytes, hook_request.disk_limit_bytes)
        path = f"/containers/{self._get_container_name(hook_request.execution_id)}/json"
        with self._engine.translate_errors("measuring its container"):
            response = self._engine.open_stream(
                "GET", path, params={"size": "1"}, read_timeout_s=NUMBERS.docker_timeout_s
            )
            used = measure_written_bytes(response.json())
        if used > limit_bytes > 0:
            raise HookFailedError(
                Cause.DISK_LIMIT,
                f"its {hook} wrote {format_byte_size(used)}, and may write {format_byte_size(limit_bytes)}",
            )

    def _exec(
        self, execution_id: str, hook: LifecycleHook, deadline: HookDeadline, covers: SecretMasks
    ) -> int:
        """Return the exit code of a hook. One that an earlier worker has started is awaited without its output."""
        journal, container = self.get_journal(execution_id), self._get_container_name(execution_id)
        key = journal.read_progress(hook.name)
        if not key or self._inspect_exec(key) == (False, None):
            with (
                ExecLock(self._home, execution_id).hold_for_exec(),
                self._engine.translate_errors("preparing the command"),
            ):
                key = self._engine.client().exec_create(
                    container,
                    list(hook.cmd),
                    user=hook.user,
                    privileged=hook.privileged,
                    environment=list(hook.environment),
                    workdir=hook.working_directory or None,
                )["Id"]
                journal.record_progress(hook.name, key)
                connection, buffered = open_hijacked_stream(
                    self._engine, f"/exec/{key}/start", {"Detach": False, "Tty": False}
                )
            journal.write(
                covers.mask_log(_stream_output(connection, buffered, partial(deadline.check, hook)))
            )
        while (code := self._inspect_exec(key)[1]) is None:
            deadline.check(hook)
            if not self._is_running(container):
                return 0
            time.sleep(PAUSE_S)
        return code

    def _inspect_exec(self, key: str) -> tuple[bool, int | None]:
        """Return whether a command runs, and its exit code once it has one."""
        with (
            self._engine.translate_errors("inspecting the command", Cause.ENGINE_UNREACHABLE),
            suppress(NotFound),
        ):
            state = self._engine.client().exec_inspect(key)
            return (True, None) if state.get("Running") else (False, state.get("ExitCode"))
        return False, None

    def _is_running(self, container: str) -> bool:
        with (
            self._engine.translate_errors("inspecting the container", Cause.ENGINE_UNREACHABLE),
            suppress(NotFound),
        ):
            return bool(self._engine.client().inspect_container(container)["State"].get("Running"))
        return False

    def _get_container_name(self, execution_id: str) -> str:
        return format_container_name(self._node_did, execution_id)


def _stream_output(
    connection: socket.socket, buffered: bytes, stopped: Callable[[], bool]
) -> Iterator[list[LogPiece]]:
    def end() -> None:
        with suppress(OSError):
            connection.shutdown(socket.SHUT_RDWR)

    pieces = (
        (time.time_ns(), stream, text)
        for stream, text in iter_frames(iter_socket_chunks(connection, buffered))
    )
    with closing(connection):
        yield from read_batches_in_thread(pieces, stopped, end)


def _build_hook_error(hook: LifecycleHook, error: ExecutorError) -> HookFailedError:
    return HookFailedError(error.cause, f"its {hook} could not run: {error.detail}", reason=error)


def _skip_until(known_ns: int, batches: Iterator[list[LogPiece]]) -> Iterator[list[LogPiece]]:
    return ([piece for piece in batch if piece[0] > known_ns] for batch in batches)


def _matches_query(piece: LogPiece, query: LogQuery) -> bool:
    at_ns, stream, _ = piece
    in_time = (query.since_ns or 0) <= at_ns <= (query.until_ns or at_ns)
    return in_time and stream in STREAM_NUMBERS[query.stream]
