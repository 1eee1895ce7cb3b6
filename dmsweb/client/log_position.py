"""Remembers how far the log of an attempt has been read, so that a new connection continues at the same byte."""

import re
from collections.abc import Iterable, Iterator, Mapping
from datetime import UTC, datetime

from deployments.logs.rules.cursor import MARK_NS, Cursor, UnreadFilter
from deployments.logs.rules.frames import NOTICE, TEXT, Frame
from deployments.logs.rules.query import to_epoch_ns
from deployments.logs.rules.text import LogPiece

STAMP = re.compile(rb"^(\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{6}Z) ", re.MULTILINE)
STAMP_BYTES = len("2026-01-31T12:00:00.000000Z ")
# Consecutive lines from the same tenth of a second, the resolution of a stored log.
_SAME_TENTH = re.compile(rb"^(\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d)\d{5}Z .*(?:\n\1\d{5}Z .*)*+", re.MULTILINE)
# The cursor counts the text of a response as one stream.
_TEXT_STREAM = 1


class LogPosition:
    """The position in one log. It needs only the parameters `timestamps` and `since`, which all releases have."""

    def __init__(self, query: Mapping[str, object]) -> None:
        self._query = query
        self._cursor = Cursor()
        self._first_request_at: datetime | None = None

    def build_query(self) -> dict[str, object]:
        """Return the query for the rest of the log. Its response may repeat the last seconds."""
        query = {**self._query, "timestamps": True}
        since = self._cursor.since
        if since is None and query.get("tail") == 0:
            since = self._first_request_at  # no line has come yet, but some may have been written meanwhile
        self._first_request_at = self._first_request_at or datetime.now(UTC)
        if since is not None:
            query.pop("tail", None)
            query["since"] = since.isoformat()
        return query

    def filter_unread(self, frames: Iterable[Frame]) -> Iterator[Frame]:
        """Yield the notices and the unread text of a response to `build_query`, and advance the position."""
        unread_filter, splitter = UnreadFilter(self._cursor), _TimeSplitter()
        for kind, chunk in frames:
            if kind == NOTICE:
                yield kind, chunk
            else:
                yield from self._advance(unread_filter.drop_seen(splitter.split_chunk(chunk)))
        yield from self._advance(unread_filter.drop_seen(splitter.split_chunk(b"", is_last=True)))

    def _advance(self, pieces: Iterable[LogPiece]) -> Iterator[Frame]:
        texts = []
        for piece in pieces:
            written_ns, stream, text = piece
            if stream != _TEXT_STREAM:
                yield NOTICE, text
                continue
            if not self._query.get("timestamps"):
                start = _find_line_start(text, is_line_open=bool(self._cursor.open_out))
                text = text[:start] + STAMP.sub(b"", text[start:])
            texts.append(text)
            if written_ns and not self._cursor.since_ns and self._query.keys() & {"tail", "since"}:
                # These parameters would select other lines later, and may begin in the middle of a tenth.
                self._cursor.anchor(written_ns + MARK_NS, 0, 0)
            self._cursor.advance(piece)
        if texts:
            yield TEXT, b"".join(texts)


class _TimeSplitter:
    """Splits the text of one response wherever the time of its lines reaches another tenth of a second."""

    def __init__(self) -> None:
        self._written_ns = 0
        self._is_line_open = False
        self._held = b""

    def split_chunk(self, chunk: bytes, *, is_last: bool = False) -> list[LogPiece]:
        """Return the pieces of a chunk. What may be the first half of a timestamp waits for the next chunk."""
        text, self._held = self._held + chunk, b""
        first_line = _find_line_start(text, is_line_open=self._is_line_open)
        last_line = max(text.rfind(b"\n") + 1, first_line)
        if len(text) - last_line < STAMP_BYTES and not is_last:
            text, self._held = text[:last_line], text[last_line:]
        pieces, start = [], 0
        for match in _SAME_TENTH.finditer(text, first_line):
            pieces.append((self._written_ns, _TEXT_STREAM, text[start : match.start()]))
            self._written_ns = to_epoch_ns(datetime.fromisoformat(f"{match[1].decode()}Z"))
            start = match.start()
        pieces.append((self._written_ns, _TEXT_STREAM, text[start:]))
        if text:
            self._is_line_open = not text.endswith(b"\n")
        return [piece for piece in pieces if piece[2]]


def _find_line_start(text: bytes, *, is_line_open: bool) -> int:
    """Return where the first line begins that does not continue an earlier text; the length if there is none."""
    if not is_line_open:
        return 0
    return text.find(b"\n") + 1 or len(text)
