"""Records the complete output of a task's container without duplicates, and reads it again.

The engine processes each line of its own log several times until a reader gets it, which is many times slower than the
container. This process therefore attaches to the container before its start, as `docker run` does, and one thread
writes the output into the files of `RotatingLog`. The engine keeps its log as well. If this process is killed,
readers take the rest from there, after skipping as many bytes as are recorded here.

The engine holds a line back until it ends or has 16 KiB, so a progress bar stands still there for minutes. A recording
that has broken off is therefore continued in a copy. That copy lacks the start of the line that the engine was holding
back, so it only serves while the container runs, and never a reader that needs every byte. The engine
also gives all pieces of a long line one time, so the last state of a bar gets its time from that copy.

The engine deletes the beginning of a long log. Before that happens, the copy takes the recording's place for good.

The engine does not say at which byte an attached stream begins. A line that is written around that moment may be both
in the engine's log and in the stream, and only its text shows that.
"""

import os
import selectors
import shutil
import socket
import ssl
import threading
import time
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, suppress
from dataclasses import replace
from datetime import UTC, datetime
from itertools import groupby
from pathlib import Path
from urllib.parse import quote

from capabilities.config.numbers import NUMBERS
from capabilities.rules.file_locks import acquire_lock, hold_file_lock, is_file_locked
from deployments.logs.rules.query import LogQuery, to_epoch_ns
from deployments.logs.rules.redraws import drop_overdrawn_pieces
from deployments.logs.rules.text import NOTICE, LogPiece, build_lost_notice
from deployments.secrets.rules.masking import MASK, NO_MASKS, SecretMasks, StreamReplacer
from workers.docker import logs
from workers.docker.engine import Engine
from workers.docker.hijack import open_hijacked_stream
from workers.docker.streams import HEADER_BYTES
from workers.executors.base import ExecutorError
from workers.executors.process import logs as files
from workers.executors.rotating_log import MARK_NS, RotatingLog
from workers.logs import files as logfiles
from workers.logs.excerpts import read_log_folder
from workers.logs.files import NAMES

READ_BYTES = 1 << 18
WHOLE, LOCK = "whole", "lock"
CONTINUATION = "continuation"
END_S = 2.0
PAUSE_S = 0.01
# Between two reads of a stream that is ahead of its reader. The engine drops what it cannot pass on within two seconds
# after the container's end, so the reading never stops.
THROTTLE_S = 0.2
FIRST_BYTES = 32
ENGINE_LINE_BYTES = 16_384


class OverlapFilter:
    """Drops the beginning of an attached stream as far as it repeats the end of `logged`.

    `logged` must hold only the lines since the request to attach, because a job may really print a line again.
    """

    def __init__(self, logged: bytes) -> None:
        self._logged = logged
        self._held = b""

    def drop_repeated(self, text: bytes) -> bytes:
        """Return the new part of the stream's next text. Hold it back while a longer overlap is possible."""
        if not self._logged:
            return text
        self._held += text
        if self._logged.find(self._held, 0, -1) >= 0:
            return b""
        return self.flush()

    def flush(self) -> bytes:
        """Return the new part of what is held back. All later text is new."""
        text = self._held[measure_overlap(self._logged, self._held) :]
        self._logged = self._held = b""
        return text


class Recording:
    """The folder with one container's output. It is locked while a process writes, and `whole` once complete.

    `begins`: what the engine's log has before this time belongs to earlier attempts.
    """

    def __init__(self, folder: Path, begins: datetime | None = None) -> None:
        self.folder = folder
        self.begins = begins

    @property
    def exists(self) -> bool:
        """Say whether the output was recorded from its beginning on."""
        return (self.folder / LOCK).exists()

    @property
    def is_complete(self) -> bool:
        """Say whether the recording is complete."""
        return (self.folder / WHOLE).exists()

    @property
    def is_growing(self) -> bool:
        """Say whether a living process still writes to the recording."""
        if self.is_complete:
            return False
        try:
            return is_file_locked(self.folder / LOCK)
        except OSError:
            return False

    @property
    def continuation(self) -> Recording:
        """The copy that goes on after this recording has broken off."""
        return Recording(self.folder / CONTINUATION, self.begins)

    def find_successor(self) -> Recording:
        """Return the last continuation that has more than the engine is sure to keep, or else this recording."""
        recording, latest = self, self
        while (continuation := recording.continuation).exists:
            if continuation.measure_bytes() - recording.measure_bytes() > 2 * NUMBERS.log_max_bytes:
                latest = continuation
            recording = continuation
        return latest

    def measure_bytes(self) -> int:
        """Return the number of bytes ever written."""
        return sum(logfiles.measure_written_logs(self.folder)[0].values())

    def remove(self) -> None:
        shutil.rmtree(self.folder, ignore_errors=True)


class RecordingWriter:
    """Reads the engine's frames from one attached container, and appends their payloads to its two logs.

    With `earlier`, the logs begin with a copy of that recording.
    """

    def __init__(
        self,
        folder: Path,
        connection: socket.socket,
        buffered: bytes,
        ended: Callable[[], bool],
        covers: SecretMasks = NO_MASKS,
        earlier: Recording | None = None,
    ) -> None:
        self.recording = Recording(folder)
        shutil.rmtree(folder, ignore_errors=True)
        folder.mkdir(parents=True, mode=0o700)
        self._lock = os.open(folder / LOCK, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        acquire_lock(self._lock)
        if earlier is not None:
            for path in earlier.folder.glob("std*"):
                shutil.copy(path, folder)
        limit = 2 * NUMBERS.log_max_bytes
        self._logs = {
            number: RotatingLog(str(folder / f"{name}.log"), limit) for number, name in NAMES.items()
        }
        self._ended = ended
        self._redactor = StreamReplacer(covers.pairs) if covers.pairs else None
        self._last_stream = 0
        self._rest = bytearray()
        self._overlaps: dict[int, OverlapFilter] = {}
        self.connection = connection
        self.write_frames(buffered)

    def read(self) -> bool:
        """Read and record the available output; False at its end."""
        try:
            data = self.connection.recv(READ_BYTES)
            while isinstance(self.connection, ssl.SSLSocket) and self.connection.pending():
                data += self.connection.recv(READ_BYTES)
        except OSError:
            return False
        self.write_frames(data)
        return bool(data)

    def is_ahead_of_reader(self) -> bool:
        """Say whether the container should be slowed down for an attached reader."""
        return self._last_stream in self._logs and self._logs[self._last_stream].is_ahead_of_reader()

    def write_frames(self, data: bytes) -> None:
        """Write the complete frames. Consecutive frames of one stream are written together."""
        self._rest += data
        start, stream = 0, 0
        parts: list[bytes] = []
        view = memoryview(self._rest)
        while len(view) - start >= HEADER_BYTES:
            body = start + HEADER_BYTES
            end = body + int.from_bytes(view[body - 4 : body], "big")
            if len(view) < end:
                break
            if view[start] != stream and parts:
                self._write_attached(stream, b"".join(parts))
                parts = []
            stream = view[start]
            parts.append(bytes(view[body:end]))
            start = end
        view.release()
        if parts:
            self._write_attached(stream, b"".join(parts))
        del self._rest[:start]

    def write_pieces(self, pieces: list[LogPiece]) -> None:
        """Write output that has its times already."""
        for at_ns, number, payload in pieces:
            self._write(number, payload, at_ns)

    def catch_up(self, batches: Iterable[list[LogPiece]], attach_ns: int) -> None:
        """Write the lines of the engine's log. The frames may repeat those since `attach_ns`."""
        recent = {number: bytearray() for number in NAMES}
        for batch in batches:
            for at_ns, number, line in batch:
                if at_ns >= attach_ns and number in recent:
                    recent[number] += line
            # A write for each line would make a long log slow.
            for (_, number), group in groupby(batch, key=lambda piece: (piece[0] // MARK_NS, piece[1])):
                times, _, lines = zip(*group, strict=True)
                self.write_pieces([(times[0], number, b"".join(lines))])
        self._overlaps = {number: OverlapFilter(bytes(text)) for number, text in recent.items()}

    def _write_attached(self, number: int, payload: bytes) -> None:
        if overlap := self._overlaps.get(number):
            payload = overlap.drop_repeated(payload)
        if payload:
            self._write(number, payload)

    def _write(self, number: int, payload: bytes, at_ns: int = 0) -> None:
        if self._redactor is None:
            self._store(number, payload, at_ns)
            return
        # A few bytes may have to wait for the next frame. Their time is then that of their writing.
        for _, _, hidden in self._redactor.feed((0, number, payload)):
            self._store(number, hidden, at_ns)

    def _store(self, number: int, payload: bytes, at_ns: int = 0) -> None:
        if log := self._logs.get(number):
            log.write(payload, at_ns or time.time_ns(), switched=number != self._last_stream)
            self._last_stream = number

    def close(self) -> None:
        """End the recording. It is complete only if the container has ended, and not just the connection to it.

        An empty recording proves nothing: on a busy machine, about one in seventy was empty although the command had
        printed something, for a reason that is not known. Readers of an incomplete one use the engine's log as well.
        """
        self.connection.close()
        for number, overlap in self._overlaps.items():
            if held := overlap.flush():
                self._write(number, held)
        for _, number, payload in self._redactor.flush() if self._redactor else ():
            self._store(number, payload)
        for log in self._logs.values():
            log.close()
        if self._last_stream and self._ended():
            with suppress(OSError):
                (self.recording.folder / WHOLE).touch()
        os.close(self._lock)


class Recorder:
    """Records the output of all attached containers in one thread of this process."""

    def __init__(self) -> None:
        self._start = threading.Lock()
        self._selector: selectors.BaseSelector | None = None
        self._pid = 0

    def add(self, writer: RecordingWriter) -> None:
        """Record the output of one more container."""
        with self._start:
            if self._selector is None or self._pid != os.getpid():
                self._selector, self._pid = selectors.DefaultSelector(), os.getpid()
                arguments = (self._selector,)
                threading.Thread(target=self._run, args=arguments, name="recorder", daemon=True).start()
            self._selector.register(writer.connection, selectors.EVENT_READ, writer)

    def _run(self, selector: selectors.BaseSelector) -> None:
        paused: deque[tuple[float, RecordingWriter]] = deque()
        while True:
            while paused and paused[0][0] <= time.monotonic():
                writer = paused.popleft()[1]
                with suppress(ValueError):  # its connection has been closed meanwhile
                    selector.register(writer.connection, selectors.EVENT_READ, writer)
            for key, _ in selector.select(timeout=THROTTLE_S / 4 if paused else 1.0):
                writer = key.data
                is_open = writer.read()
                if is_open and not writer.is_ahead_of_reader():
                    continue
                selector.unregister(writer.connection)
                if is_open:
                    paused.append((time.monotonic() + THROTTLE_S, writer))
                    continue
                # Closing asks the engine, which may take a while; the other recordings must not wait.
                threading.Thread(target=writer.close, name="recorded", daemon=True).start()


RECORDER = Recorder()


def start_recording(
    engine: Engine,
    container: str,
    folder: Path,
    covers: SecretMasks = NO_MASKS,
    earlier: Recording | None = None,
) -> RecordingWriter | None:
    """Begin to record the output of the container; None when the engine does not permit it.

    With `earlier`, the container runs already, and the new recording begins with its output so far.
    """

    def ended() -> bool:
        until = time.monotonic() + END_S
        while time.monotonic() < until:
            try:
                state = engine.client().inspect_container(container)["State"]
            except Exception:  # noqa: BLE001 - after any error, readers take the rest from the engine's log
                return False
            if not state.get("Running"):
                return True
            time.sleep(PAUSE_S)
        return False

    path = f"/containers/{quote(container)}/attach?stream=1&stdout=1&stderr=1"
    attach_ns = to_epoch_ns(datetime.now(UTC))
    try:
        connection, buffered = open_hijacked_stream(engine, path, {})
    except ExecutorError:
        return None
    until_now = LogQuery(until=datetime.now(UTC), timestamps=True)
    with ExitStack() as undo:
        undo.callback(shutil.rmtree, folder, ignore_errors=True)
        undo.callback(connection.close)
        try:
            writer = RecordingWriter(folder, connection, b"", ended, covers, earlier)
            undo.callback(writer.close)
            if earlier is not None:
                missed = _read_unrecorded(engine, container, earlier, until_now, lambda: False)
                writer.catch_up(missed, attach_ns)
            writer.write_frames(buffered)
            RECORDER.add(writer)
        except OSError, ExecutorError:
            return None
        undo.pop_all()
    return writer


def continue_recording(
    engine: Engine, container: str, recording: Recording, covers: SecretMasks, is_running: Callable[[], bool]
) -> None:
    """Start the continuation of a recording that has broken off, unless some process writes it already."""
    first, recording = recording, recording.find_successor()
    if not recording.exists or recording.is_complete or recording.is_growing:
        return
    # The lock also makes other readers wait until the copy has caught up.
    with suppress(OSError), hold_file_lock(recording.folder / f"{CONTINUATION}.lock"):
        if not recording.continuation.is_growing and is_running():
            while first.folder != recording.folder:
                for path in first.folder.glob("std*"):
                    path.unlink()
                first = first.continuation
            start_recording(engine, container, recording.continuation.folder, covers, recording)


def read_recording(
    engine: Engine,
    container: str,
    recording: Recording,
    query: LogQuery,
    *,
    is_running: Callable[[], bool],
    stopped: Callable[[], bool],
) -> Iterator[list[LogPiece]]:
    """Yield what the query asks for; with `follow` until the container ends or `stopped()` is true.

    ExecutorError `gone` when the container was removed meanwhile.
    """
    logs.resolve_stream_numbers(query)
    recording = recording.find_successor()
    # Whoever follows stdout alone may pipe it into a file, as `run` does.
    needs_every_byte = query.follow and query.stream == "stdout" and not query.omit_redraws
    if not needs_every_byte and recording.continuation.is_growing and is_running():
        recording = recording.continuation
    grows = recording.is_growing
    while grows and not query.follow and not is_running() and not stopped():
        time.sleep(PAUSE_S)  # the container has ended, and its last output is still being recorded
        grows = recording.is_growing
    if not grows and not recording.is_complete:
        yield from _read_incomplete_recording(engine, container, recording, query, stopped)
        return
    yield from files.read_shim_logs(
        recording.folder, query, ended=lambda: not recording.is_growing, stopped=stopped
    )
    if query.follow and not stopped() and not recording.is_complete:
        yield from _read_unrecorded(engine, container, recording, query, stopped)


def _read_incomplete_recording(
    engine: Engine, container: str, recording: Recording, query: LogQuery, stopped: Callable[[], bool]
) -> Iterator[list[LogPiece]]:
    """Yield an incomplete recording, and then the rest from the engine's log."""
    if query.last_bytes is not None:
        yield from logs.read_engine_log(engine, container, query, stopped, recording.begins)
        return
    if query.tail is not None:
        everything = replace(query, tail=None)
        batches = _read_incomplete_recording(
            engine, container, recording, replace(everything, follow=False), stopped
        )
        lines = sum(piece[2].count(b"\n") for batch in batches for piece in batch)
        batches = _read_incomplete_recording(engine, container, recording, everything, stopped)
        left = lines - query.tail
        for batch in batches:
            yield from logfiles.batch_log_pieces(logfiles.skip_first_lines(iter(batch), left))
            left -= sum(piece[2].count(b"\n") for piece in batch)
        return
    yield from read_log_folder(recording.folder, query)
    yield from _read_unrecorded(engine, container, recording, query, stopped)


class BarTimeCorrector:
    """Gives the last state of each long, redrawn line in one stream of the engine's log the time of its drawing.

    A reader that continues later must get the same times. So one that `waits` lets the continuation catch up.
    """

    def __init__(self, continuation: Recording, *, waits: bool) -> None:
        self._continuation, self._waits = continuation, waits
        self._stream_bytes = self._line_bytes = self._line_ns = self._corrected_ns = 0

    def correct_piece(self, piece: LogPiece) -> list[LogPiece]:
        """Return the next piece of the stream, in two parts if it ends such a line."""
        engine_ns, number, payload = piece
        self._stream_bytes += len(payload)
        _, newline, line = payload[:-1].rpartition(b"\n")
        is_same_line = not newline and engine_ns == self._line_ns
        line_bytes = len(line) + 1 + (self._line_bytes if is_same_line else 0)
        # The engine stores a line in parts of equal size, so any other size means that the container has ended.
        has_ended = payload.endswith(b"\n") or line_bytes % ENGINE_LINE_BYTES != 0
        self._line_bytes, self._line_ns = 0 if has_ended else line_bytes, engine_ns
        at_ns = max(engine_ns, self._corrected_ns)
        if not has_ended or line_bytes <= ENGINE_LINE_BYTES or (cut := payload.rstrip().rfind(b"\r")) < 0:
            return [(at_ns, number, payload)]
        self._corrected_ns = max(at_ns, self._find_drawing_time(number, payload[cut:]))
        return [(at_ns, number, payload[:cut]), (self._corrected_ns, number, payload[cut:])]

    def _find_drawing_time(self, number: int, state: bytes) -> int:
        # The continuation lacks less than one part of a line, and may repeat a part that ended while it began.
        near = range(
            self._stream_bytes - len(state) - ENGINE_LINE_BYTES, self._stream_bytes + ENGINE_LINE_BYTES
        )
        gives_up_at = time.monotonic() + END_S
        while True:
            may_arrive = self._waits and self._continuation.is_growing and time.monotonic() < gives_up_at
            at_ns = logfiles.find_write_time(self._continuation.folder, number, state, near)
            if at_ns or not may_arrive:
                return at_ns
            time.sleep(PAUSE_S)


def _begins_with(recording: Recording, number: int, text: bytes) -> bool:
    """Say whether a recorded stream may begin with a text. The head keeps the first state of a bar."""
    with logfiles.open_log_streams(recording.folder, NAMES[number], None) as streams:
        oldest = streams[number][0]
        recorded = os.pread(oldest.handle, FIRST_BYTES, 0)
        # A secret is masked only in the recording.
        known = recorded.partition(MASK[:1])[0][: len(text)]
        return bool(oldest.before) or text.startswith(known)


def _read_unrecorded(
    engine: Engine, container: str, recording: Recording, query: LogQuery, stopped: Callable[[], bool]
) -> Iterator[list[LogPiece]]:
    """Yield what the engine's log has beyond a recording that no longer grows."""
    written, last_ns = logfiles.measure_written_logs(recording.folder)
    left = {number: written[number] for number in logs.resolve_stream_numbers(query)}
    # Once the engine has deleted the beginning of a stream, its bytes cannot be counted, and times have to do.
    is_long = sum(written.values()) > NUMBERS.log_max_bytes
    unchecked = {number for number in left if left[number] and is_long}
    cut_off: set[int] = set()
    correctors = {number: BarTimeCorrector(recording.continuation, waits=query.follow) for number in left}
    for batch in logs.read_engine_log(
        engine,
        container,
        replace(query, since=None, tail=None, omit_redraws=False),
        stopped,
        recording.begins,
    ):
        rest: list[LogPiece] = []
        batch = [piece for piece in batch if piece[1] != NOTICE]  # noqa: PLW2901
        for engine_ns, number, payload in batch:
            if number in unchecked:
                unchecked.remove(number)
                if not _begins_with(recording, number, payload):
                    cut_off.add(number)
                    if engine_ns > last_ns >= (query.since_ns or 0):
                        rest.append(build_lost_notice(f"perhaps some of {NAMES[number]}"))
        # The engine has applied `until` to its own times.
        pieces = (
            batch
            if query.until
            else [part for piece in batch for part in correctors[piece[1]].correct_piece(piece)]
        )
        for engine_ns, number, payload in pieces:
            if number in cut_off:
                left[number] = len(payload) if engine_ns <= last_ns else 0
            recorded_bytes = min(left[number], len(payload))
            left[number] -= recorded_bytes
            # Times must never fall between the recording and the engine's log, so that a reader can continue from any.
            at_ns = max(engine_ns, last_ns)
            if recorded_bytes < len(payload) and at_ns >= (query.since_ns or 0):
                rest.append((at_ns, number, payload[recorded_bytes:]))
        if rest:
            yield drop_overdrawn_pieces(rest) if query.omit_redraws else rest


def measure_overlap(first: bytes, second: bytes) -> int:
    """Return the length of the longest end of `first` with which `second` begins.

    This is the search of Knuth, Morris and Pratt. Trying each length would take quadratic time on repetitive output.
    """
    pattern = second[: len(first)]
    fallbacks = [0] * len(pattern)

    def extend_match(length: int, byte: int) -> int:
        while length and pattern[length] != byte:
            length = fallbacks[length - 1]
        return length + (pattern[length] == byte)

    for index in range(1, len(pattern)):
        fallbacks[index] = extend_match(fallbacks[index - 1], pattern[index])
    length = 0
    for byte in first[len(first) - len(pattern) :]:
        length = extend_match(length, byte)
    return length
