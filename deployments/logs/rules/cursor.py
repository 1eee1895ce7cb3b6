"""The position of a reader in a log, and the format in which pieces of a log travel between sites.

A log has no permanent byte offsets: old parts are deleted, and an engine knows only times. A position is therefore a
time and the number of bytes of each stream that have been read since then. The reader keeps it, so that a site can
continue from there even after all its processes were killed.

An engine stores a time for every line, a log file one for each tenth of a second (`MARK_NS`). The time of a position is
the start of such a tenth. The same bytes follow it in both, so a reader can continue in the stored file.

A line has the time of its first byte, so a position is between lines. A line with a carriage return is the exception,
because a progress bar redraws it for days: in a file, each later piece of it has its own time.
"""

import base64
import binascii
import struct
import zlib
from array import array
from collections.abc import Callable, Iterable
from dataclasses import astuple, dataclass, fields
from datetime import UTC, datetime, timedelta
from typing import Self

from deployments.logs.rules.text import NOTICE, LogPiece, build_lost_notice

SECOND_NS = 1_000_000_000
MICROSECOND_NS = 1_000
MARK_NS = 100_000_000
# The order of the two streams of a container may be wrong by less than this time.
JITTER_NS = SECOND_NS
TAIL_MORE = 256
EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
# The states of a stream's last line.
LINE_ENDED, LINE_OPEN, LINE_REDRAWN = range(3)
PIECE_HEAD = struct.Struct(">QBI")


@dataclass(slots=True)
class Cursor:
    """A position in the log of one allocation. A new cursor stands at the beginning.

    `since_ns` with `seen_out` and `seen_err` is the position. `next_ns` with its counts becomes the position when the
    reader is one second beyond it. `open_out` and `open_err` are the states of the streams' last lines.
    """

    attempt: int = 0
    later: int = 0
    since_ns: int = 0
    seen_out: int = 0
    seen_err: int = 0
    next_ns: int = 0
    next_out: int = 0
    next_err: int = 0
    last_ns: int = 0
    open_out: int = LINE_ENDED
    open_err: int = LINE_ENDED

    @classmethod
    def parse(cls, text: str) -> Self:
        """Parse the text that `str` returns; an empty text is the beginning. Raises ValueError."""
        if not text:
            return cls()
        words = text.split(".")
        if len(words) != len(fields(cls)) or not all(word.isdecimal() and len(word) < 20 for word in words):
            raise ValueError("not a position in a log: send back the text of the last answer unchanged")
        return cls(*map(int, words))

    def __str__(self) -> str:
        return ".".join(map(str, astuple(self)))

    @property
    def since(self) -> datetime | None:
        """The time from which to read again, or None for the start of the query."""
        return EPOCH + timedelta(microseconds=self.since_ns // MICROSECOND_NS) if self.since_ns else None

    def copy_from(self, other: Cursor) -> None:
        """Take the position of another cursor."""
        for member in fields(self):
            setattr(self, member.name, getattr(other, member.name))

    def switch_attempt(self, attempt: int) -> None:
        """Move to the beginning of another attempt."""
        if attempt == self.attempt:
            return
        later = int(self.attempt > 0)
        for item in fields(self):
            setattr(self, item.name, 0)
        self.attempt, self.later = attempt, later

    def anchor(self, since_ns: int, out: int, err: int) -> None:
        """Move to the position so many bytes of both streams after `since_ns`, or with 0 to the attempt's beginning."""
        attempt = self.attempt
        for item in fields(self):
            setattr(self, item.name, 0)
        self.attempt, self.later = attempt, int(not since_ns)
        self.since_ns, self.seen_out, self.seen_err = since_ns, out, err
        # Text from the same tenth of a second belongs to the part before the position.
        self.last_ns = since_ns + MARK_NS - 1 if since_ns else 0

    def advance(self, piece: LogPiece, *, within_lines: bool = False) -> None:
        """Advance over a piece that has been read. `within_lines`: the log can be read again from any piece."""
        at_ns, stream, payload = piece
        if stream == NOTICE or not payload:
            return
        size = len(payload)
        out, err = (size, 0) if stream == 1 else (0, size)
        if not at_ns or at_ns >= self.since_ns:
            self.seen_out += out
            self.seen_err += err
        whole_ns = at_ns - at_ns % MARK_NS
        if self.next_ns:
            if at_ns >= self.next_ns:
                self.next_out += out
                self.next_err += err
        elif whole_ns > self.last_ns and (within_lines or self._can_resume_in(stream)):
            # Everything read before is older than this time, and no incomplete line reaches into it.
            self.next_ns, self.next_out, self.next_err = whole_ns, out, err
        self.last_ns = max(self.last_ns, at_ns)
        if stream == 1:
            self.open_out = compute_line_state(self.open_out, payload)
        else:
            self.open_err = compute_line_state(self.open_err, payload)
        if self.next_ns and self.last_ns - self.next_ns >= JITTER_NS:
            self.since_ns, self.seen_out, self.seen_err = self.next_ns, self.next_out, self.next_err
            self.next_ns = self.next_out = self.next_err = 0

    def _can_resume_in(self, stream: int) -> bool:
        """Say whether the log can be read again from the next piece of this stream, if that has a new time.

        An engine gives all pieces of a line one time. Only a redrawn line's own piece shows that this log does not.
        """
        own, other = (self.open_out, self.open_err) if stream == 1 else (self.open_err, self.open_out)
        return own == other == LINE_ENDED or (own == LINE_REDRAWN and other != LINE_OPEN)


def compute_line_state(state: int, text: bytes) -> int:
    """Return the state of a stream's last line after more text."""
    _, newline, last_line = text.rpartition(b"\n")
    if not last_line:
        return LINE_ENDED
    return LINE_REDRAWN if b"\r" in last_line or (state == LINE_REDRAWN and not newline) else LINE_OPEN


class UnreadFilter:
    """Omits the part that has been read before, when a log is read again from `cursor.since`."""

    def __init__(self, cursor: Cursor) -> None:
        self._left = {1: cursor.seen_out, 2: cursor.seen_err}
        self._last_ns = cursor.last_ns

    def drop_seen(self, pieces: Iterable[LogPiece]) -> list[LogPiece]:
        """Return the unread part of the next pieces."""
        unread: list[LogPiece] = []
        for at_ns, stream, payload in pieces:
            if stream == NOTICE and 0 < at_ns <= self._last_ns:
                continue  # that of a gap which the reader has passed
            # The lines of one tenth of a second may have been read as one piece, which has the time of the first.
            if self._last_ns and at_ns - at_ns % MARK_NS > self._last_ns and self._left.get(stream):
                # The log has deleted the part that was read, and perhaps more: this piece is newer.
                self._left[stream] = 0
                unread.append(build_lost_notice("some lines before this one are"))
            skip = min(self._left.get(stream, 0), len(payload))
            if skip:
                self._left[stream] -= skip
            if skip < len(payload) or not payload:
                unread.append((at_ns, stream, payload[skip:]))
        return unread


def find_tail_position(
    read_tail: Callable[[int], Iterable[list[LogPiece]]], count: int
) -> tuple[int, int, int] | None:
    """Return the position before the last `count` lines of a log, or None if its lines have no times.

    The position is a time, and the bytes of stdout and stderr since then; time 0 is the beginning of the log.
    `read_tail` returns so many lines from the end.
    """
    requested, received_before = count + TAIL_MORE, 0
    while True:
        lines, received = LineIndex(), 0
        for batch in read_tail(requested):
            for piece in batch:
                if piece[1] != NOTICE and not piece[0]:
                    return None
                received += lines.add_piece(piece)
        if not lines.times:
            return 0, 0, 0
        first = lines.locate_last_lines(count)
        at_ns = lines.times[min(first, len(lines.times) - 1)]
        since_ns = at_ns - at_ns % MARK_NS
        if lines.times[0] < since_ns or received < requested or received == received_before:
            return since_ns, *lines.count_bytes_between(since_ns, first)
        requested, received_before = 4 * requested, received


class LineIndex:
    """The time and size of each segment, which is a line or a part of one. Sizes on stderr are negative."""

    def __init__(self) -> None:
        self.times = array("Q")
        self.sizes = array("q")
        self._line_starts = array("Q")
        self._open = 0

    def add_piece(self, piece: LogPiece) -> int:
        """Add the lines of a piece, and return how many lines or parts of lines it holds."""
        at_ns, stream, payload = piece
        if stream == NOTICE or not payload:
            return 0
        sign = 1 if stream == 1 else -1
        sizes = [len(line) + 1 for line in payload.split(b"\n")]
        sizes[-1] -= 1
        parts = len(sizes)
        if not sizes[-1]:
            sizes.pop()
        first_start = len(self.sizes) + (self._open == stream)
        self._line_starts.extend(range(first_start, len(self.sizes) + len(sizes)))
        self.sizes.extend(sign * size for size in sizes)
        self.times.extend([at_ns] * len(sizes))
        self._open = 0 if payload.endswith(b"\n") else stream
        return max(parts - 1, 1)

    def locate_last_lines(self, count: int) -> int:
        """Return the index of the segment with which the last `count` lines begin."""
        return self._line_starts[max(len(self._line_starts) - count, 0)] if count else len(self.sizes)

    def count_bytes_between(self, since_ns: int, segment: int) -> tuple[int, int]:
        """Return the number of bytes of stdout and of stderr between a time and a segment."""
        earlier = zip(self.times[:segment], self.sizes[:segment], strict=True)
        sizes = [size for at, size in earlier if at >= since_ns]
        return sum(size for size in sizes if size > 0), -sum(size for size in sizes if size < 0)


def pack_log_pieces(pieces: Iterable[LogPiece]) -> str:
    """Return the pieces as compressed, base64-encoded text."""
    packer = zlib.compressobj(level=1)
    parts = []
    for at_ns, stream, payload in pieces:
        parts.append(packer.compress(PIECE_HEAD.pack(at_ns, stream, len(payload)) + payload))
    parts.append(packer.flush())
    return base64.b64encode(b"".join(parts)).decode()


def unpack_log_pieces(text: str, max_bytes: int) -> list[LogPiece]:
    """Return the pieces in a text from `pack`. Raises ValueError if it is invalid or has more than `max_bytes`."""
    try:
        opener = zlib.decompressobj()
        data = opener.decompress(base64.b64decode(text, validate=True), max_bytes)
        if opener.unconsumed_tail or not opener.eof:
            raise ValueError(f"a part of a log is longer than {max_bytes} bytes or incomplete")
        pieces, position = [], 0
        while position < len(data):
            at_ns, stream, size = PIECE_HEAD.unpack_from(data, position)
            position += PIECE_HEAD.size
            if stream > 2 or position + size > len(data):
                raise ValueError("a part of a log is incomplete")
            pieces.append((at_ns, stream, data[position : position + size]))
            position += size
    except (zlib.error, binascii.Error, struct.error) as error:
        raise ValueError(f"not a part of a log: {error}") from None
    return pieces
