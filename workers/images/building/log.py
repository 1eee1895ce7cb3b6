"""The output of a build, with which the log of the attempt begins."""

import os
import shutil
import time
from collections.abc import Callable, Iterator
from dataclasses import replace
from pathlib import Path
from typing import Self

from capabilities.config.numbers import NUMBERS
from capabilities.rules.file_locks import acquire_lock
from deployments.logs.rules.query import LogQuery
from deployments.logs.rules.text import LogPiece
from workers.docker.recording import LOCK, WHOLE, Recording
from workers.executors.process import logs as files
from workers.executors.rotating_log import RotatingLog
from workers.logs import files as logfiles

# This file says that the log of no container follows: the start has failed, or is still to come.
BUILD_ONLY_MARKER = "alone"


class BuildLog:
    """Writes the output of one build, as the stream stderr. There is no file before the first text.

    The log is open until the container runs, so that a reader who follows it finds the container behind it.
    Without `starts`, the image is only prepared.
    """

    def __init__(self, folder: Path, *, starts: bool) -> None:
        self.folder = folder
        self._starts = starts
        self._log: RotatingLog | None = None
        self._lock = -1

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        runs = self._starts and kind is None
        if runs:
            (self.folder / BUILD_ONLY_MARKER).unlink(missing_ok=True)
        if self._log is None:
            return
        self._log.close()
        if not runs:
            (self.folder / BUILD_ONLY_MARKER).touch()
        (self.folder / WHOLE).touch()
        os.close(self._lock)

    def write(self, text: str | bytes) -> None:
        """Append to the output."""
        if self._log is None:
            shutil.rmtree(self.folder, ignore_errors=True)
            self.folder.mkdir(parents=True, mode=0o700)
            self._lock = os.open(self.folder / LOCK, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
            acquire_lock(self._lock)
            self._log = RotatingLog(str(self.folder / "stderr.log"), 2 * NUMBERS.log_max_bytes)
        self._log.write(text if isinstance(text, bytes) else text.encode(errors="replace"), time.time_ns())


def prepend_build_log(
    folder: Path,
    query: LogQuery,
    read_container_log: Callable[[LogQuery], Iterator[list[LogPiece]]],
    stopped: Callable[[], bool],
) -> Iterator[list[LogPiece]]:
    """Yield the output of the build in `folder`, and then the container's log, which `read_container_log` returns."""
    recording = Recording(folder)
    if query.follow and recording.is_growing:
        yield from files.read_shim_logs(
            folder, query, ended=lambda: not recording.is_growing, stopped=stopped
        )
        if not stopped() and not (folder / BUILD_ONLY_MARKER).exists():
            yield from read_container_log(replace(query, tail=None))
        return
    build_only, tail = recording.is_growing or (folder / BUILD_ONLY_MARKER).exists(), query.tail
    if tail is not None and not build_only:
        last = read_container_log(replace(query, follow=False))
        tail = max(tail - sum(piece[2].count(b"\n") for batch in last for piece in batch), 0)
    yield from logfiles.read_log_files(
        folder, query.stream, tail=tail, since_ns=query.since_ns, until_ns=query.until_ns
    )
    if not build_only:
        yield from read_container_log(query)
