"""The text of a log: timestamps before lines, notices, and the lines that match a search.

A piece is (nanoseconds since the epoch, stream, bytes). Stream 1 is stdout, 2 is stderr, and 0 is a notice that the
site adds about the log. A piece may hold many lines or a part of one. Its time is that of its first byte, or 0 if
unknown.

`legacy_text.is_gap_notice` recognises the notices about missing parts by their wording, also on other sites.
"""

import time
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from datetime import UTC, datetime
from functools import lru_cache

from deployments.logs.rules.query import LogQuery

LogPiece = tuple[int, int, bytes]
NOTICE = 0
STREAM_NUMBERS = {"stdout": (1,), "stderr": (2,), "both": (1, 2)}
LINE_MAX_BYTES = 65_536
SECOND_NS = 1_000_000_000


def build_log_notice(text: str) -> LogPiece:
    """Return a notice: a line that begins with dots."""
    return 0, NOTICE, f"... {text}\n".encode()


def build_skipped_notice(what: str) -> LogPiece:
    """Return the notice that a follower did not get `what`, because the log grows too fast."""
    return build_log_notice(f"{what} skipped: the log grows faster than it is read")


def build_lost_notice(what: str) -> LogPiece:
    """Return the notice that `what` is no longer stored."""
    return build_log_notice(f"{what} not kept: the log is longer than what is kept of it")


def build_broken_notice(reason: str) -> LogPiece:
    """Return the notice that the rest of the log cannot be read."""
    return build_log_notice(f"the log ends here: {reason}")


def split_off_notices(
    batches: Iterable[list[LogPiece]], on_notice: Callable[[bytes], None]
) -> Iterator[list[LogPiece]]:
    """Yield only the text. Pass each notice to `on_notice` before the text that follows it."""
    for batch in batches:
        if all(piece[1] for piece in batch):
            yield batch
            continue
        text: list[LogPiece] = []
        for piece in batch:
            if piece[1] != NOTICE:
                text.append(piece)
                continue
            if text:
                yield text
                text = []
            on_notice(piece[2])
        yield text


def format_log_timestamp(at_ns: int) -> bytes:
    """Return the time in RFC 3339 with microseconds and a space after it, or nothing if it is unknown."""
    if not at_ns:
        return b""
    whole, rest = divmod(at_ns, SECOND_NS)
    return b"%s.%06dZ " % (_format_second(whole), rest // 1000)


@lru_cache(maxsize=64)
def _format_second(epoch_s: int) -> bytes:
    """Cached, because clients follow a log with its times, and a second may have many thousands of lines."""
    return datetime.fromtimestamp(epoch_s, UTC).strftime("%Y-%m-%dT%H:%M:%S").encode()


def render_log(
    batches: Iterable[list[LogPiece]],
    query: LogQuery,
    *,
    matches_max: int = 10_000,
    search_max_s: float = 10.0,
    clock: Callable[[], float] = time.monotonic,
    tell: Callable[[bytes], None] | None = None,
) -> Iterator[bytes]:
    """Yield the text that `query` asks for.

    Unless the log is followed, a search ends after `matches_max` lines or `search_max_s` seconds, with a notice.
    Notices go to `tell`, or without it into the text.
    """
    if tell is not None:
        batches = split_off_notices(batches, tell)
    if query.search:
        yield from LogSearch(query, matches_max, search_max_s, clock, tell).run(batches)
    elif query.timestamps:
        timestamp_formatter = TimestampLogFormatter(marks_redraws=query.omit_redraws)
        for batch in batches:
            yield b"".join(map(timestamp_formatter.format_piece, batch))
    else:
        plain_formatter = PlainLogFormatter()
        for batch in batches:
            yield b"".join(plain_formatter.format_piece(piece) for piece in batch)


def iter_raw_log_text(batches: Iterable[list[LogPiece]]) -> Iterator[bytes]:
    """Yield the text unchanged."""
    for batch in batches:
        yield b"".join(payload for _, _, payload in batch)


class PlainLogFormatter:
    """Passes text through, and starts each notice on a new line."""

    def __init__(self) -> None:
        self._open = False

    def format_piece(self, piece: LogPiece) -> bytes:
        """Return the piece's text."""
        _, stream, payload = piece
        if not payload:
            return payload
        before = b"\n" if stream == NOTICE and self._open else b""
        self._open = not payload.endswith(b"\n")
        return before + payload


class TimestampLogFormatter:
    """Puts the time before each line, even if a line is split between pieces.

    With `marks_redraws`, a piece that redraws its line begins with a carriage return and its own time.
    """

    def __init__(self, *, marks_redraws: bool = False) -> None:
        self._marks_redraws = marks_redraws
        self._open = 0
        self._any = False

    def format_piece(self, piece: LogPiece) -> bytes:
        """Return the text of the piece with times."""
        at_ns, stream, payload = piece
        if not payload:
            return payload
        mark = format_log_timestamp(at_ns)
        continued = self._any and self._open == stream
        before = b"" if continued or not self._any else b"\n"
        self._any = not payload.endswith(b"\n")
        self._open = stream
        if not mark:
            return before + payload
        body = payload[:-1] if payload.endswith(b"\n") else payload
        text = body.replace(b"\n", b"\n" + mark) + (b"\n" if payload.endswith(b"\n") else b"")
        if continued and self._marks_redraws and payload.lstrip(b"\b").startswith(b"\r"):
            return b"\r" + mark + text
        return before + (text if continued else mark + text)


class LogSearch:
    """Selects the lines that contain a text, with lines around them.

    It keeps only the context and one line of each stream in memory.
    """

    def __init__(
        self,
        query: LogQuery,
        matches_max: int,
        search_max_s: float,
        clock: Callable[[], float],
        on_notice: Callable[[bytes], None] | None = None,
    ) -> None:
        self.query = query
        self._on_notice = on_notice
        self._needle = query.search.casefold() if query.ignore_case else query.search
        self._bytes = query.search.encode("utf-8", "surrogateescape")
        self._left = matches_max
        self._matches_max, self._search_max_s, self._clock = matches_max, search_max_s, clock
        self._before: deque[bytes] = deque(maxlen=query.context)
        self._skipped = 0
        self._after = 0
        self._shown_any = False
        self._parts: dict[int, bytes] = {}
        self._times: dict[int, int] = {}

    def run(self, batches: Iterable[list[LogPiece]]) -> Iterator[bytes]:
        """Yield the matching lines of each batch as one chunk."""
        begun = self._clock()
        for batch in batches:
            out: list[bytes] = []
            for piece in batch:
                self._scan_piece(piece, out)
            if out:
                yield b"".join(out)
            if self.query.follow:
                continue
            reason = ""
            if self._left <= 0:
                reason = f"more than {self._matches_max} lines match: search for a longer text or in a shorter time"
            elif self._clock() - begun > self._search_max_s:
                reason = f"the search ends here after {self._search_max_s:g} s: search in a shorter time"
            if reason:
                if self._on_notice is None:
                    yield build_log_notice(reason)[2]
                else:
                    self._on_notice(build_log_notice(reason)[2])
                return
        out = []
        for stream, rest in self._parts.items():
            if rest:
                self._scan_line(self._times[stream], rest + b"\n", out)
        if out:
            yield b"".join(out)

    def _scan_piece(self, piece: LogPiece, out: list[bytes]) -> None:
        at_ns, stream, payload = piece
        rest = self._parts.get(stream, b"")
        if not rest:
            self._times[stream] = at_ns
        lines = payload.split(b"\n")
        if len(lines) > 1:
            self._scan_line(self._times[stream], rest + lines[0] + b"\n", out)
            for line in lines[1:-1]:
                self._scan_line(at_ns, line + b"\n", out)
            rest = lines[-1]
            self._times[stream] = at_ns
        else:
            rest += payload
        while len(rest) > LINE_MAX_BYTES:
            # A very long line is searched in overlapping parts, so that a match across a cut is found.
            self._scan_line(self._times[stream], rest[:LINE_MAX_BYTES] + b"\n", out)
            rest = rest[LINE_MAX_BYTES - len(self._bytes) + 1 :]
        self._parts[stream] = rest

    def _matches(self, line: bytes) -> bool:
        if not self.query.ignore_case:
            return self._bytes in line
        return self._needle in line.decode("utf-8", "replace").casefold()

    def _scan_line(self, at_ns: int, line: bytes, out: list[bytes]) -> None:
        shown = (format_log_timestamp(at_ns) if self.query.timestamps else b"") + line
        if self._left > 0 and self._matches(line):
            if self.query.context and self._shown_any and self._skipped > len(self._before):
                out.append(b"--\n")
            out.extend(self._before)
            out.append(shown)
            self._before.clear()
            self._skipped, self._after, self._shown_any = 0, self.query.context, True
            self._left -= 1
        elif self._after > 0:
            out.append(shown)
            self._after -= 1
        else:
            self._before.append(shown)
            self._skipped += 1
