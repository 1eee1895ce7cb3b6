"""Finds the parts of a log that a terminal would still show, so that pages need not fetch a week of progress bars.

A bar redraws itself after a carriage return. A nested bar first goes down with newlines, and returns with "cursor up",
so those newlines do not end a line.
"""

import re
from collections.abc import Iterable, Iterator
from itertools import islice
from mmap import mmap

from deployments.logs.rules.text import LogPiece

LogBytes = bytes | mmap
ByteRange = tuple[int, int]

CURSOR_UP = b"\x1b[A"
NESTING_MAX = 4
# The end of a redrawn line that is kept. It has a few states, because the last one may only erase the bar.
KEPT_LINE_END_BYTES = 256
STATE_MAX_BYTES = 2_048
SCAN_BYTES = 65_536

_NESTED_STATE = rb"\r?[^\r\n\x1b]*+(?:\x1b(?!\[A)[^\r\n\x1b]*+)*"
_RETURNS = b"|".join(
    b"\n" * (depth - 1) + _NESTED_STATE + re.escape(CURSOR_UP * depth) for depth in range(1, NESTING_MAX + 1)
)
_LINE_END = re.compile(b"\n(?!%s)" % _RETURNS)
_OUTER_STATE = re.compile(rb"\r[^\r\n]*")


def select_visible_ranges(
    log: LogBytes, start: int, end: int, max_lines: int | None
) -> tuple[list[ByteRange], int, int]:
    """Return the ranges that draw the last lines between two offsets, where these lines begin, and their number."""
    ranges: list[ByteRange] = []
    begin, line_count = end, 0
    for begin, line_end in islice(iter_lines_backwards(log, start, end), max_lines):
        line_count += 1
        for first, last in reversed(find_visible_ranges(log, begin, line_end)):
            # Joined at once, because a log may have millions of lines.
            ranges.append((first, ranges.pop()[1] if ranges and ranges[-1][0] == last else last))
    return ranges[::-1], begin, line_count


def iter_lines_backwards(log: LogBytes, start: int, end: int) -> Iterator[ByteRange]:
    """Yield the lines between two offsets, the last one first. All states of a bar are one line."""
    line_end = end
    for window_end in range(end, start, -SCAN_BYTES):
        window_start = max(start, window_end - SCAN_BYTES)
        matches = _LINE_END.finditer(log, window_start, min(end, window_end + STATE_MAX_BYTES))
        for line_start in reversed([match.end() for match in matches]):
            if line_start <= window_end and line_start < line_end:
                yield line_start, line_end
                line_end = line_start
    if start < line_end:
        yield start, line_end


def find_visible_ranges(log: LogBytes, start: int, end: int) -> list[ByteRange]:
    """Return the parts of one line that draw its newest state."""
    cut = log.rfind(b"\r", start, max(start, end - KEPT_LINE_END_BYTES))
    while cut > start and log[cut - 1 : cut] == b"\n":
        cut -= 1
    if cut <= start:
        return [(start, end)]
    if log[cut : cut + 1] == b"\r":
        return [(cut, end)]
    # These are the states of a nested bar. The outer bar may have been drawn long before them.
    outer = log.rfind(b"\r", start, cut)
    while outer > start and log[outer - 1 : outer] == b"\n":
        outer = log.rfind(b"\r", start, outer)
    state = _OUTER_STATE.match(log, outer, cut) if outer >= start else None
    return [state.span(), (cut, end)] if state else [(cut, end)]


def merge_ranges(ranges: Iterable[ByteRange]) -> list[ByteRange]:
    """Return the ranges in order, with those joined that touch or overlap."""
    merged: list[ByteRange] = []
    for start, end in sorted(ranges):
        if merged and start <= merged[-1][1]:
            merged[-1] = merged[-1][0], max(end, merged[-1][1])
        elif start < end:
            merged.append((start, end))
    return merged


def drop_overdrawn_pieces(pieces: list[LogPiece]) -> list[LogPiece]:
    """Omit the pieces from the middle of a redrawn line. An engine delivers such a line in many pieces."""
    kept: list[LogPiece] = []
    redrawn_later: set[int] = set()
    for piece in reversed(pieces):
        _, stream, payload = piece
        if b"\n" in payload:
            redrawn_later.discard(stream)
        elif stream in redrawn_later:
            continue
        elif payload.count(b"\r") > 1:
            redrawn_later.add(stream)
        kept.append(piece)
    return kept[::-1]
