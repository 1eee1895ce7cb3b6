"""Records the complete output of a task's container, and reads it again.

The engine processes each line of its own log several times until a reader gets it, which is many times slower than the
container. This process therefore attaches to the container before its start, as `docker run` does, and one thread
writes the output into the files of `shim.Log`. The engine keeps its log as well. If this process is killed, readers
take the rest from there, after skipping as many bytes as are recorded here.
"""

from __future__ import annotations

import fcntl
import os
import selectors
import shutil
import socket
import ssl
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import replace
from datetime import datetime
from pathlib import Path
from urllib.parse import quote

from capabilities.config.numbers import NUMBERS
from deployments.access.logs.query import LogQuery
from deployments.access.logs.text import LogPiece
from deployments.storage.secret.rules.masking import NO_MASKS, SecretMasks, StreamReplacer
from node.workers.locks import is_file_locked
from workers.executors.base import ExecutorError
from workers.executors.docker import logs
from workers.executors.docker.engine import Engine
from workers.executors.docker.hijack import hijacked
from workers.executors.docker.streams import HEADER_BYTES
from workers.executors.process import logs as files
from workers.executors.process.shim import Log
from workers.streams.log import files as logfiles
from workers.streams.log.files import NAMES

READ_BYTES = 1 << 18
WHOLE, LOCK = "whole", "lock"
END_S = 2.0
PAUSE_S = 0.01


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
    def whole(self) -> bool:
        """Say whether the recording is complete."""
        return (self.folder / WHOLE).exists()

    @property
    def grows(self) -> bool:
        """Say whether a living process still writes to the recording."""
        if self.whole:
            return False
        try:
            return is_file_locked(self.folder / LOCK)
        except OSError:
            return False

    def remove(self) -> None:
        shutil.rmtree(self.folder, ignore_errors=True)


class Writer:
    """Reads the engine's frames from one attached container, and appends their payloads to its two logs."""

    def __init__(
        self,
        folder: Path,
        connection: socket.socket,
        begun: bytes,
        ended: Callable[[], bool],
        covers: SecretMasks = NO_MASKS,
    ) -> None:
        self.recording = Recording(folder)
        shutil.rmtree(folder, ignore_errors=True)
        folder.mkdir(parents=True, mode=0o700)
        self._lock = os.open(folder / LOCK, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        fcntl.flock(self._lock, fcntl.LOCK_EX)
        limit = 2 * NUMBERS.log_max_bytes
        self._logs = {number: Log(str(folder / f"{name}.log"), limit) for number, name in NAMES.items()}
        self._ended = ended
        self._hiding = StreamReplacer(covers.pairs) if covers.pairs else None
        self._wrote = 0
        self._rest = bytearray()
        self.connection = connection
        self.take(begun)

    def read(self) -> bool:
        """Read and record the available output; False at its end."""
        try:
            data = self.connection.recv(READ_BYTES)
            while isinstance(self.connection, ssl.SSLSocket) and self.connection.pending():
                data += self.connection.recv(READ_BYTES)
        except OSError:
            return False
        self.take(data)
        return bool(data)

    def take(self, data: bytes) -> None:
        """Write the complete frames. Consecutive frames of one stream are written together."""
        self._rest += data
        start, of = 0, 0
        parts: list[bytes] = []
        view = memoryview(self._rest)
        while len(view) - start >= HEADER_BYTES:
            body = start + HEADER_BYTES
            end = body + int.from_bytes(view[body - 4 : body], "big")
            if len(view) < end:
                break
            if view[start] != of and parts:
                self._write(of, b"".join(parts))
                parts = []
            of = view[start]
            parts.append(bytes(view[body:end]))
            start = end
        view.release()
        if parts:
            self._write(of, b"".join(parts))
        del self._rest[:start]

    def _write(self, number: int, payload: bytes) -> None:
        if self._hiding is None:
            self._store(number, payload)
            return
        # A few bytes may have to wait for the next frame. Their time is then that of their writing.
        for _, _, hidden in self._hiding.feed((0, number, payload)):
            self._store(number, hidden)

    def _store(self, number: int, payload: bytes) -> None:
        if log := self._logs.get(number):
            log.write(payload, time.time_ns(), switched=number != self._wrote)
            self._wrote = number

    def close(self) -> None:
        """End the recording. It is complete only if the container has ended, and not just the connection to it.

        An empty recording proves nothing: on a busy machine, about one in seventy was empty although the command had
        printed something, for a reason that is not known. Readers of an incomplete one use the engine's log as well.
        """
        self.connection.close()
        for _, number, payload in self._hiding.flush() if self._hiding else ():
            self._store(number, payload)
        for log in self._logs.values():
            log.close()
        if self._wrote and self._ended():
            with suppress(OSError):
                (self.recording.folder / WHOLE).touch()
        os.close(self._lock)


class Recorder:
    """Records the output of all attached containers in one thread of this process."""

    def __init__(self) -> None:
        self._start = threading.Lock()
        self._selector: selectors.BaseSelector | None = None
        self._pid = 0

    def add(self, writer: Writer) -> None:
        """Record the output of one more container."""
        with self._start:
            if self._selector is None or self._pid != os.getpid():
                self._selector, self._pid = selectors.DefaultSelector(), os.getpid()
                arguments = (self._selector,)
                threading.Thread(target=self._run, args=arguments, name="recorder", daemon=True).start()
            self._selector.register(writer.connection, selectors.EVENT_READ, writer)

    def _run(self, selector: selectors.BaseSelector) -> None:
        while True:
            for key, _ in selector.select(timeout=1.0):
                writer: Writer = key.data
                if writer.read():
                    continue
                selector.unregister(writer.connection)
                # Closing asks the engine, which may take a while; the other recordings must not wait.
                threading.Thread(target=writer.close, name="recorded", daemon=True).start()


RECORDER = Recorder()


def attach(engine: Engine, container: str, folder: Path, covers: SecretMasks = NO_MASKS) -> Writer | None:
    """Begin to record the output of the container; None when the engine does not permit it."""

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
    try:
        connection, begun = hijacked(engine, path, {})
    except ExecutorError:
        return None
    try:
        writer = Writer(folder, connection, begun, ended, covers)
        RECORDER.add(writer)
    except OSError:
        connection.close()
        shutil.rmtree(folder, ignore_errors=True)
        return None
    return writer


def read(
    engine: Engine,
    container: str,
    recording: Recording,
    query: LogQuery,
    *,
    runs: Callable[[], bool],
    stopped: Callable[[], bool],
) -> Iterator[list[LogPiece]]:
    """Yield what the query asks for; with `follow` until the container ends or `stopped()` is true.

    ExecutorError `gone` when the container was removed meanwhile.
    """
    logs.numbers_of(query)
    grows = recording.grows
    while grows and not query.follow and not runs() and not stopped():
        time.sleep(PAUSE_S)  # the container has ended, and its last output is still being recorded
        grows = recording.grows
    if not grows and not recording.whole:
        yield from _joined(engine, container, recording, query, stopped)
        return
    yield from files.read(recording.folder, query, ended=lambda: not recording.grows, stopped=stopped)
    if query.follow and not stopped() and not recording.whole:
        yield from _unrecorded(engine, container, recording, query, stopped)


def _joined(
    engine: Engine, container: str, recording: Recording, query: LogQuery, stopped: Callable[[], bool]
) -> Iterator[list[LogPiece]]:
    """Yield an incomplete recording, and then the rest from the engine's log."""
    if query.tail is not None:
        everything = replace(query, tail=None)
        batches = _joined(engine, container, recording, replace(everything, follow=False), stopped)
        lines = sum(piece[2].count(b"\n") for batch in batches for piece in batch)
        batches = _joined(engine, container, recording, everything, stopped)
        left = lines - query.tail
        for batch in batches:
            yield from logfiles.batched(logfiles.without_first(iter(batch), left))
            left -= sum(piece[2].count(b"\n") for piece in batch)
        return
    yield from logfiles.read(recording.folder, query.stream, since_ns=query.since_ns, until_ns=query.until_ns)
    yield from _unrecorded(engine, container, recording, query, stopped)


def _unrecorded(
    engine: Engine, container: str, recording: Recording, query: LogQuery, stopped: Callable[[], bool]
) -> Iterator[list[LogPiece]]:
    """Yield what the engine's log has beyond a recording that no longer grows."""
    written, last_ns = logfiles.written(recording.folder)
    left = {number: written[number] for number in logs.numbers_of(query)}
    for batch in logs.read(
        engine, container, replace(query, since=None, tail=None), stopped, recording.begins
    ):
        rest: list[LogPiece] = []
        for at_ns, number, payload in batch:
            known = min(left[number], len(payload))
            left[number] -= known
            # Times must never fall between the recording and the engine's log, so that a reader can continue from any.
            at_ns = max(at_ns, last_ns)
            if known < len(payload) and at_ns >= (query.since_ns or 0):
                rest.append((at_ns, number, payload[known:]))
        if rest:
            yield rest
