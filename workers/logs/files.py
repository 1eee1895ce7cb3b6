"""Reads log files: the text, and the marks that say when it was written.

`RotatingLog` describes the files of a stream and their marks.
Logs of earlier releases have no marks, and are read with unknown times.
"""

import bisect
import contextlib
import heapq
import mmap
import os
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import chain, pairwise
from pathlib import Path

from deployments.logs.rules.cursor import LINE_ENDED, LINE_REDRAWN, compute_line_state
from deployments.logs.rules.text import NOTICE, STREAM_NUMBERS, LogPiece, build_log_notice, build_lost_notice
from workers.executors.rotating_log import HEAD, MARK_BYTES, SUFFIXES, get_times_path

CHUNK_BYTES = 65_536
NAMES = {1: "stdout", 2: "stderr"}
# This file holds the notices about missing parts of a stored log. That of a `Gap` begins with its time and its stream.
MISSING = "missing.txt"


@dataclass(frozen=True, slots=True, order=True)
class Gap:
    """A missing part in the middle of a stream. The stream goes on at the time `at_ns`."""

    at_ns: int
    stream: int
    notice: bytes

    def __bytes__(self) -> bytes:
        return b"%d %d %s" % (self.at_ns, self.stream, self.notice)


class OpenLog:
    """One open file of a stream, with its marks. `before` bytes of the stream precede it."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.handle = os.open(path, os.O_RDONLY | os.O_CLOEXEC | os.O_NOFOLLOW)
        self.inode = os.fstat(self.handle).st_ino
        self.is_head = path.suffix == HEAD
        self.limit: int | None = None
        self.before = 0
        self.follows_gap = False
        self._covered = 0
        self.offsets: Sequence[int] = ()
        self.times: Sequence[int] = ()
        self._marks_handle = -1
        with contextlib.suppress(OSError):
            self._marks_handle = os.open(
                get_times_path(str(path)), os.O_RDONLY | os.O_CLOEXEC | os.O_NOFOLLOW
            )
        if self.is_head:
            mark = os.pread(self._marks_handle, MARK_BYTES, 0) if self._marks_handle >= 0 else b""
            self._covered, self.limit = int.from_bytes(mark[:8], "little"), int.from_bytes(mark[8:], "little")
        self.load_new_marks()

    @property
    def end(self) -> int:
        """The number of bytes of the stream up to the end of this file, including omitted ones."""
        return self._covered if self.is_head else self.before + self.size

    @property
    def size(self) -> int:
        """The current length of the file, or `limit` if that is less."""
        size = os.fstat(self.handle).st_size
        return size if self.limit is None else min(size, self.limit)

    def load_new_marks(self) -> None:
        """Include the marks that were written since the last call.

        They are mapped and not read, because a day of a progress bar has a million, and each poll opens the log anew.
        """
        pair_count = os.fstat(self._marks_handle).st_size // MARK_BYTES if self._marks_handle >= 0 else 0
        if not pair_count:
            return
        mapped = mmap.mmap(self._marks_handle, pair_count * MARK_BYTES, access=mmap.ACCESS_READ)
        numbers = memoryview(mapped).cast("Q")
        self.before, self.offsets, self.times = (
            0 if self.is_head else numbers[0],
            numbers[2::2],
            numbers[3::2],
        )

    def get_write_time(self, offset: int) -> int:
        """Return when the byte at `offset` was written, or 0 when that is unknown."""
        index = bisect.bisect_right(self.offsets, offset) - 1
        return self.times[index] if index >= 0 else 0

    def read_slices(self, start: int, end: int) -> Iterator[tuple[int, bytes]]:
        """Yield (time, bytes) pairs from `start` to `end`, cut at each mark."""
        # A mark is written before its text, so the marks of all text up to `end` exist by now.
        self.load_new_marks()
        index = bisect.bisect_right(self.offsets, start)
        while start < end and (chunk := os.pread(self.handle, min(CHUNK_BYTES, end - start), start)):
            chunk_start, stop = start, start + len(chunk)
            while start < stop:
                cut = min(self.offsets[index], stop) if index < len(self.offsets) else stop
                if cut > start:
                    yield self.get_write_time(start), chunk[start - chunk_start : cut - chunk_start]
                    start = cut
                if index < len(self.offsets) and self.offsets[index] <= start:
                    index += 1

    def locate_time(self, since_ns: int) -> int:
        """Return the offset of a line, or of a redraw of one, before which nothing was written since `since_ns`."""
        # A mark holds the time of its first byte only, so the text of the previous mark may be newer than that mark.
        index = max(bisect.bisect_left(self.times, since_ns) - 1, 0)
        return self._locate_line_or_redraw(self.offsets[index]) if self.offsets else 0

    def locate_mark(self, since_ns: int) -> int:
        """Return the offset of the first byte that was written since `since_ns`, which may be within a line."""
        index = bisect.bisect_left(self.times, since_ns)
        if index < len(self.offsets):
            return min(self.offsets[index], self.size)
        return self.size if self.offsets else 0

    def _locate_line_or_redraw(self, offset: int) -> int:
        """Return the beginning of the line that contains `offset`, or its last carriage return before that."""
        while offset > 0:
            step = min(CHUNK_BYTES, offset)
            block = os.pread(self.handle, step, offset - step)
            newline, redraw = block.rfind(b"\n"), block.rfind(b"\r")
            if max(newline, redraw) >= 0:
                return offset - step + max(newline + 1, redraw)
            offset -= step
        return 0

    def locate_first_whole_line(self) -> int:
        """Return where reading begins. After a gap, half a line would look like one that the workload never wrote."""
        return os.pread(self.handle, CHUNK_BYTES, 0).find(b"\n") + 1 if self.follows_gap else 0

    def locate_last_lines(self, end: int, count: int) -> tuple[int, int]:
        """Return where the last `count` lines of the first `end` bytes begin, and how many lines were found."""
        position, line_count = end, 0
        if count <= 0 or not end:
            return end, 0
        while position > 0:
            step = min(CHUNK_BYTES, position)
            position -= step
            block = os.pread(self.handle, step, position)
            limit = len(block)
            while (index := block.rfind(b"\n", 0, limit)) >= 0:
                limit = index
                # A newline at the very end ends the last line and does not begin another.
                if position + index + 1 < end:
                    line_count += 1
                    if line_count == count:
                        return position + index + 1, count
        return 0, line_count + 1

    def has_partial_last_line(self) -> bool:
        """Say whether the last line has no newline yet."""
        size = self.size
        return size > 0 and os.pread(self.handle, 1, size - 1) != b"\n"

    def close(self) -> None:
        os.close(self.handle)
        if self._marks_handle >= 0:
            os.close(self._marks_handle)
        self.offsets = self.times = ()  # releases the mapping


def open_log_parts(path: Path) -> list[OpenLog]:
    """Open the existing files of one stream, oldest first. The caller must close them."""
    parts: list[OpenLog] = []
    # The newest comes first, because text moves to older files meanwhile.
    for suffix in reversed(SUFFIXES):
        with contextlib.suppress(FileNotFoundError):
            part = OpenLog(path.with_name(path.name + suffix))
            while parts and (parts[0].inode == part.inode or (part.is_head and parts[0].before < part.end)):
                parts.pop(0).close()
            parts.insert(0, part)
    end = 0
    for part in parts:
        part.follows_gap, end = part.before > end, part.end
    return parts


def measure_written_logs(folder: Path) -> tuple[dict[int, int], int]:
    """Return the bytes ever written to each stream, including deleted ones, and the time of the last write."""
    sizes, last_ns = dict.fromkeys(NAMES, 0), 0
    for number, name in NAMES.items():
        parts = open_log_parts(folder / f"{name}.log")
        if parts:
            sizes[number] = parts[-1].end
            last_ns = max(last_ns, *(part.times[-1] for part in parts if part.times), 0)
        for part in parts:
            part.close()
    return sizes, last_ns


def find_write_time(folder: Path, stream: int, text: bytes, offsets: range) -> int:
    """Return when a text was first written within these offsets of a stream, which count deleted bytes; 0 if never."""
    with contextlib.ExitStack() as stack:
        parts = open_log_parts(folder / f"{NAMES[stream]}.log")
        for part in parts:
            stack.callback(part.close)
        for part in (part for part in parts if not part.is_head):
            start, end = max(0, offsets.start - part.before), max(0, offsets.stop - part.before)
            if (index := os.pread(part.handle, end - start, start).find(text)) >= 0:
                part.load_new_marks()
                return part.get_write_time(start + index)
    return 0


def align_pieces_to_lines(slices: Iterable[tuple[int, bytes]], stream: int) -> Iterator[LogPiece]:
    """Yield pieces that end with a line, or within one that is redrawn or longer than a chunk.

    Each piece has the time of its first byte.
    """
    at, rest, line_state = 0, b"", LINE_ENDED
    for time_ns, data in slices:
        line_state = compute_line_state(line_state, data)
        if rest:
            end = data.find(b"\n") + 1
            if not end:
                rest += data
                if line_state == LINE_REDRAWN or len(rest) >= CHUNK_BYTES:
                    yield at, stream, rest
                    rest = b""
                continue
            yield at, stream, rest + data[:end]
            data = data[end:]
        end = len(data) if line_state == LINE_REDRAWN else data.rfind(b"\n") + 1
        if end:
            yield time_ns, stream, data[:end]
        at, rest = time_ns, data[end:]
    if rest:
        yield at, stream, rest


def read_log_files(
    folder: Path,
    stream: str,
    *,
    tail: int | None = None,
    since_ns: int | None = None,
    until_ns: int | None = None,
    ends: Mapping[int, int] | None = None,
) -> Iterator[list[LogPiece]]:
    """Yield the text of the folder's files, with both streams merged by time.

    `ends` limits the newest file of each stream, by its inode. Files that are newer than those in `ends` are not read.
    """
    with open_log_streams(folder, stream, ends) as streams:
        parts = [part for stream_parts in streams.values() for part in stream_parts]
        if tail is None and since_ns is None and (gaps := list_gap_notices(folder, streams)):
            yield gaps
        if (since_ns or until_ns) and any(part.size and not part.offsets for part in parts):
            yield [build_log_notice("this log was stored without times, so since and until have no effect")]
        pieces = _merge_streams(streams, tail, since_ns, until_ns)
        yield from batch_log_pieces(insert_gap_notices(pieces, list_gaps(folder, streams), since_ns))


@contextlib.contextmanager
def open_log_streams(
    folder: Path, stream: str, ends: Mapping[int, int] | None
) -> Iterator[dict[int, list[OpenLog]]]:
    """Open the files of the requested streams, by the number of the stream. `read_log_files` explains `ends`."""
    streams = {number: open_log_parts(folder / f"{NAMES[number]}.log") for number in STREAM_NUMBERS[stream]}
    for stream_parts in streams.values():
        for part in stream_parts if ends is not None else ():
            part.limit = ends.get(part.inode, 0 if part is stream_parts[-1] else part.limit)  # type: ignore[union-attr]
    try:
        yield streams
    finally:
        for stream_parts in streams.values():
            for part in stream_parts:
                part.close()


def list_gap_notices(folder: Path, streams: Mapping[int, list[OpenLog]]) -> list[LogPiece]:
    """Return the notices for the beginning of a log whose older lines have been deleted."""
    notices = [
        build_lost_bytes_notice(parts[0].before, number)
        for number, parts in streams.items()
        if parts and parts[0].before
    ]
    return notices + [(0, NOTICE, line) for line in _read_missing_lines(folder) if not line[:1].isdigit()]


def build_lost_bytes_notice(size: int, stream: int) -> LogPiece:
    """Return the notice that so many bytes of a stream are no longer stored."""
    return build_lost_notice(f"{size / 1e6:.1f} MB of {NAMES[stream]}")


def _read_missing_lines(folder: Path) -> list[bytes]:
    try:
        return (folder / MISSING).read_bytes().splitlines(keepends=True)
    except OSError:
        return []


def list_gaps(folder: Path, streams: Mapping[int, list[OpenLog]]) -> list[Gap]:
    """Return the gaps between the files of the streams, and those that the log had before it was stored."""
    gaps = [
        Gap(part.get_write_time(0), number, build_lost_bytes_notice(part.before - older.end, number)[2])
        for number, parts in streams.items()
        for older, part in pairwise(parts)
        if part.follows_gap
    ]
    for line in _read_missing_lines(folder):
        with contextlib.suppress(ValueError):
            at_ns, stream, notice = line.split(b" ", 2)
            gaps.append(Gap(int(at_ns), int(stream), notice))
    return sorted(gap for gap in gaps if gap.stream in streams)


def insert_gap_notices(
    pieces: Iterable[LogPiece], gaps: list[Gap], since_ns: int | None
) -> Iterator[LogPiece]:
    """Yield the pieces, and before the first one after a gap its notice, unless the reading begins after the gap."""
    has_begun = False
    for piece in pieces:
        at_ns, stream, _ = piece
        if gaps:
            if not has_begun:
                gaps = [gap for gap in gaps if gap.at_ns >= (since_ns or at_ns + 1)]
                has_begun = True
            passed = [gap for gap in gaps if gap.stream == stream and gap.at_ns <= at_ns]
            yield from ((at_ns, NOTICE, gap.notice) for gap in passed)
            gaps = [gap for gap in gaps if gap not in passed]
        yield piece


def _merge_streams(
    streams: dict[int, list[OpenLog]], tail: int | None, since_ns: int | None, until_ns: int | None
) -> Iterator[LogPiece]:
    sources, total = [], 0
    for number, parts in streams.items():
        starts, lines = _compute_start_offsets(parts, tail, since_ns)
        total += lines
        slices = chain.from_iterable(
            part.read_slices(max(start, part.locate_first_whole_line()), part.size)
            for part, start in zip(parts, starts, strict=True)
        )
        sources.append(align_pieces_to_lines(slices, number))
    pieces: Iterator[LogPiece] = (
        sources[0] if len(sources) == 1 else heapq.merge(*sources, key=lambda p: p[:2])
    )
    if tail is not None and len(sources) > 1:
        pieces = skip_first_lines(pieces, total - tail)
    for piece in pieces:
        if since_ns and 0 < piece[0] < since_ns:
            continue
        if until_ns and piece[0] > until_ns:
            continue
        yield piece


def _compute_start_offsets(
    parts: list[OpenLog], tail: int | None, since_ns: int | None
) -> tuple[list[int], int]:
    """Return the offset from which each part is read, and with `tail` the number of lines."""
    if tail is None and since_ns:
        return [part.locate_time(since_ns) for part in parts], 0
    if tail is None:
        return [0] * len(parts), 0
    starts = [part.size for part in parts]
    missing = tail
    for index in range(len(parts) - 1, -1, -1):
        if missing <= 0:
            break
        older = parts[index - 1] if index else None
        starts[index], line_count = parts[index].locate_last_lines(parts[index].size, missing)
        missing -= line_count
        if (
            older is not None
            and missing >= 0
            and starts[index] == 0
            and line_count
            and older.has_partial_last_line()
        ):
            # The change of files has cut a line in two, and its first half is in the older file.
            missing += 1
    return starts, tail - max(missing, 0)


def skip_first_lines(pieces: Iterable[LogPiece], lines: int) -> Iterator[LogPiece]:
    """Yield the pieces without their first `lines` lines."""
    for piece in pieces:
        if lines <= 0:
            yield piece
            continue
        at, stream, payload = piece
        line_count = payload.count(b"\n")
        if line_count <= lines:
            lines -= line_count or payload.endswith(b"\n")
            continue
        position = 0
        for _ in range(lines):
            position = payload.index(b"\n", position) + 1
        lines = 0
        yield at, stream, payload[position:]


def batch_log_pieces(pieces: Iterable[LogPiece]) -> Iterator[list[LogPiece]]:
    """Yield the pieces in lists of about `CHUNK_BYTES`."""
    batch: list[LogPiece] = []
    size = 0
    for piece in pieces:
        batch.append(piece)
        size += len(piece[2]) + 64
        if size >= CHUNK_BYTES:
            yield batch
            batch, size = [], 0
    if batch:
        yield batch
