"""Reads log files for a query, also without the overwritten states of progress bars, or only their last bytes.

The pieces of such an excerpt are not aligned to lines. Each has the time at which it was written.
"""

import heapq
import mmap
import os
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path

from deployments.logs.rules.query import LogQuery
from deployments.logs.rules.redraws import ByteRange, merge_ranges, select_visible_ranges
from deployments.logs.rules.text import LogPiece
from workers.executors.rotating_log import BLOCK_BYTES, select_kept_ranges
from workers.logs import files

# A reader continues at a time and a number of bytes after it. So nothing is omitted where it ends or continues.
COMPLETE_BYTES = 32_768


@dataclass(frozen=True, slots=True)
class FileExcerpt:
    """The ranges of a file that are read. The excerpt covers the file from `start` on."""

    file: files.OpenLog
    start: int
    ranges: list[ByteRange]


def read_log_folder(
    folder: Path, query: LogQuery, ends: Mapping[int, int] | None = None
) -> Iterator[list[LogPiece]]:
    """Yield what the query asks for from the folder's files. `read_log_files` explains `ends`."""
    if query.last_bytes is not None:
        return _read_last_bytes(folder, query.stream, query.last_bytes)
    if query.omit_redraws:
        return _read_without_redraws(folder, query, ends)
    return files.read_log_files(
        folder, query.stream, tail=query.tail, since_ns=query.since_ns, until_ns=query.until_ns, ends=ends
    )


def _read_last_bytes(folder: Path, stream: str, count: int) -> Iterator[list[LogPiece]]:
    with files.open_log_streams(folder, stream, None) as streams:
        excerpts: dict[int, list[FileExcerpt]] = {number: [] for number in streams}
        for number, parts in streams.items():
            missing = count
            for file in reversed(parts):
                size = file.size
                start = max(0, size - missing)
                excerpts[number].insert(0, FileExcerpt(file, start, [(start, size)]))
                missing -= size - start
        yield from files.batch_log_pieces(_merge_excerpts(excerpts))


def _read_without_redraws(
    folder: Path, query: LogQuery, ends: Mapping[int, int] | None
) -> Iterator[list[LogPiece]]:
    with files.open_log_streams(folder, query.stream, ends) as streams:
        excerpts = {number: _select_excerpts(parts, query) for number, parts in streams.items()}
        # Where the tail of one stream begins, older lines of the other would seem to be all that happened.
        is_tail = query.tail is not None and query.since is None
        begins_ns = max(map(_find_start_time, excerpts.values())) if is_tail else 0
        shown_from_oldest = {
            number: streams[number]
            for number, selected in excerpts.items()
            if selected and not selected[0].start and selected[0].file.get_write_time(0) >= begins_ns
        }
        if notices := files.list_gap_notices(folder, shown_from_oldest) if shown_from_oldest else []:
            yield notices
        until_ns = query.until_ns
        pieces = (
            piece
            for piece in _merge_excerpts(excerpts)
            if piece[0] >= begins_ns and not (until_ns and piece[0] > until_ns)
        )
        gaps = files.list_gaps(folder, streams)
        yield from files.batch_log_pieces(files.insert_gap_notices(pieces, gaps, query.since_ns))


def read_thinned_log(folder: Path) -> Iterator[list[LogPiece]]:
    """Yield the whole log, with as few redraws as a head has."""
    with files.open_log_streams(folder, "both", None) as streams:
        yield files.list_gap_notices(folder, streams)
        excerpts = {
            number: [FileExcerpt(file, 0, _select_thinned_ranges(file)) for file in parts]
            for number, parts in streams.items()
        }
        gaps = files.list_gaps(folder, streams)
        yield from files.batch_log_pieces(files.insert_gap_notices(_merge_excerpts(excerpts), gaps, None))


def _select_thinned_ranges(file: files.OpenLog) -> list[ByteRange]:
    first, size = file.locate_first_whole_line(), file.size
    if file.is_head:
        return [(first, size)]
    return merge_ranges(
        (offset + start, offset + end)
        for offset in range(first, size, BLOCK_BYTES)
        for start, end in select_kept_ranges(os.pread(file.handle, BLOCK_BYTES, offset))
    )


def _find_start_time(excerpts: list[FileExcerpt]) -> int:
    """Return the time at which the excerpts of a stream begin, or 0 if they begin with its oldest byte."""
    if not excerpts or not excerpts[0].start:
        return 0
    first = next((excerpt for excerpt in excerpts if excerpt.ranges), None)
    return first.file.get_write_time(first.start) if first else 0


def _select_excerpts(parts: list[files.OpenLog], query: LogQuery) -> list[FileExcerpt]:
    """Return the excerpt of each file of a stream, oldest first."""
    excerpts: list[FileExcerpt] = []
    missing_lines = query.tail
    for file in reversed(parts):
        size = file.size
        earliest = file.locate_mark(query.since_ns) if query.since_ns else 0
        if earliest >= size:
            excerpts.append(FileExcerpt(file, size, []))
            continue
        with mmap.mmap(file.handle, size, access=mmap.ACCESS_READ) as log:
            if missing_lines is None and log.find(b"\r", earliest) < 0:
                excerpts.append(FileExcerpt(file, earliest, [(earliest, size)]))
                continue
            ranges, start, line_count = select_visible_ranges(log, earliest, size, missing_lines)
            ranges.append((_locate_complete_end(log, start), size))
        if query.since_ns:
            ranges.append((start, min(size, start + COMPLETE_BYTES)))
        if missing_lines is not None:
            missing_lines -= line_count
        excerpts.append(FileExcerpt(file, start, merge_ranges(ranges)))
    return excerpts[::-1]


def _locate_complete_end(log: mmap.mmap, start: int) -> int:
    """Return the offset from which nothing is omitted. It is between two states of a bar."""
    if len(log) - start <= COMPLETE_BYTES:
        return start
    offset = log.find(b"\r", len(log) - COMPLETE_BYTES)
    while offset > start and log[offset - 1 : offset] == b"\n":
        offset -= 1
    return len(log) if offset < 0 else offset


def _merge_excerpts(excerpts: Mapping[int, list[FileExcerpt]]) -> Iterator[LogPiece]:
    return heapq.merge(
        *(_read_excerpts(selected, number) for number, selected in excerpts.items()),
        key=lambda piece: piece[:2],
    )


def _read_excerpts(excerpts: Iterable[FileExcerpt], stream: int) -> Iterator[LogPiece]:
    for excerpt in excerpts:
        for start, end in excerpt.ranges:
            for at_ns, payload in excerpt.file.read_slices(start, end):
                yield at_ns, stream, payload
