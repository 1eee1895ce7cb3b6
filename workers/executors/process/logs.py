"""Follows the logs that a shim writes until their end, also when the shim replaces a full file."""

import os
import time
from collections.abc import Callable, Iterator
from itertools import chain
from pathlib import Path

from capabilities.config.numbers import NUMBERS
from deployments.logs.rules.query import LogQuery
from deployments.logs.rules.text import NOTICE, STREAM_NUMBERS, LogPiece
from workers.executors.base import Cause, ExecutorError
from workers.executors.rotating_log import report_reader_position
from workers.logs import excerpts, files

EXIT_CHECK_S = 0.2
PAUSE_MIN_S = 0.005
PORTION_BYTES = 1 << 20


class LogTail:
    """Reads one stream from its current end on."""

    def __init__(self, path: Path, number: int) -> None:
        self.path, self.number = path, number
        self.part: files.OpenLog | None = None
        self.position = 0
        self.passed: int | None = None
        self.passed_ns = 0
        self.gap = 0

    def seek_to_end(self) -> tuple[int, int]:
        """Go to the end of the newest file; return its inode and its length."""
        if not self._open():
            self.passed = 0
            return 0, 0
        assert self.part is not None
        self.position = self.part.size
        return self.part.inode, self.position

    def read_new_pieces(self) -> Iterator[LogPiece]:
        """Yield what was added since the last call, about `PORTION_BYTES` at a time."""
        yielded_bytes = 0
        while yielded_bytes < PORTION_BYTES and self._open():
            assert self.part is not None
            replaced = self._is_rotated()
            end = min(self.part.size, self.position + PORTION_BYTES)
            if end > self.position:
                self.part.load_new_marks()
            if self.gap:
                yield files.build_lost_bytes_notice(self.gap, self.number)
                self.gap = 0
            for at, data in self.part.read_slices(self.position, end):
                yield at, self.number, data
            yielded_bytes += end - self.position
            self.position = end
            if end < self.part.size:
                continue
            if not replaced:
                return
            self.passed, self.passed_ns = self.part.end, self.part.get_write_time(end)
            self.close()

    def close(self) -> None:
        if self.part is not None:
            self.part.close()
            self.part = None

    def _open(self) -> bool:
        """Open the file that continues where the last one ended. New text may have filled several files since."""
        if self.part is None:
            parts = files.open_log_parts(self.path)
            if not parts:
                return False
            passed = self.passed
            self.part = next((part for part in parts if passed is not None and part.end > passed), parts[-1])
            for other in parts:
                if other is not self.part:
                    other.close()
            self.position = 0
            if passed is not None and self.part.is_head:
                self.position = self.part.locate_mark(self.passed_ns + 1)
                self.gap += max(self.part.end - passed - (self.part.size - self.position), 0)
            elif passed is not None:
                self.gap += max(self.part.before - passed, 0)
            self.passed = None
        return True

    def _is_rotated(self) -> bool:
        assert self.part is not None
        try:
            return self.path.stat().st_ino != os.fstat(self.part.handle).st_ino
        except FileNotFoundError:
            return False


def read_shim_logs(
    folder: Path, query: LogQuery, *, ended: Callable[[], bool], stopped: Callable[[], bool]
) -> Iterator[list[LogPiece]]:
    """Yield what the query asks for from an execution's logs; with `follow` until `ended()` or `stopped()` is true.

    ExecutorError `gone` when the folder does not exist, or is removed meanwhile.
    """
    tails = [
        LogTail(folder / f"{files.NAMES[number]}.log", number) for number in STREAM_NUMBERS[query.stream]
    ]
    try:
        ends = dict(tail.seek_to_end() for tail in tails) if query.follow else None
        batches = excerpts.read_log_folder(folder, query, ends)
        for batch in chain(batches, _follow(tails, query, ended, stopped) if query.follow else ()):
            if query.is_attached and batch[-1][1] != NOTICE:
                report_reader_position(str(tails[0].path), batch[-1][0])
            yield batch
    finally:
        for tail in tails:
            tail.close()
    if not stopped() and not folder.exists():
        raise ExecutorError(Cause.GONE, "the sandbox is gone, and its log with it")


def _follow(
    tails: list[LogTail], query: LogQuery, ended: Callable[[], bool], stopped: Callable[[], bool]
) -> Iterator[list[LogPiece]]:
    checked_at, has_ended, began_at = 0.0, False, time.monotonic()
    while not stopped():
        now = time.monotonic()
        # A person waits for the first line and the end of a short job, so it is watched more closely.
        pause_s = min(PAUSE_MIN_S + (now - began_at) / 100, NUMBERS.log_follow_pause_s)
        if now - checked_at >= min(4 * pause_s, EXIT_CHECK_S):
            has_ended, checked_at = ended(), now
        pieces = [piece for tail in tails for piece in tail.read_new_pieces()]
        if len(tails) > 1:
            pieces.sort(key=lambda piece: piece[0])
        if pieces:
            yield pieces
        if sum(len(piece[2]) for piece in pieces) >= files.CHUNK_BYTES:
            continue  # there may be more already
        if has_ended or (query.until_ns and time.time_ns() > query.until_ns):
            return
        time.sleep(pause_s)
