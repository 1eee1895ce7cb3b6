"""Follows the log of one attempt, and remembers the position so that a new connection continues there."""

import re
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from datetime import UTC, datetime
from enum import Enum, auto
from http import HTTPStatus

from capabilities.rules.backoff import compute_backoff_s
from capabilities.rules.legacy_text import is_unavailable_log_notice
from capabilities.rules.refusal import Refusal
from deployments.logs.rules.cursor import MARK_NS, Cursor, UnreadFilter
from deployments.logs.rules.frames import NOTICE, TEXT, Frame
from deployments.logs.rules.query import to_epoch_ns
from deployments.logs.rules.text import LogPiece
from dmsweb.client import answers
from dmsweb.client.errors import SiteRefusal
from dmsweb.client.instances import UNENDED, build_log_path, format_machine_name
from dmsweb.client.retry import is_response_lost
from dmsweb.client.session import SiteSession

# A followed log sends a heartbeat every `frames.HEARTBEAT_S`. A log that is silent for this time is opened again.
SILENCE_MAX_S = 40.0
RETRY_S, RETRY_MAX_S = 1.0, 10.0
LOG_BROKEN = "log_broken"

STAMP = re.compile(rb"^(\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{6}Z) ", re.MULTILINE)
STAMP_BYTES = len("2026-01-31T12:00:00.000000Z ")
# Consecutive lines from the same tenth of a second, the resolution of a stored log.
_SAME_TENTH = re.compile(rb"^(\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d)\d{5}Z .*(?:\n\1\d{5}Z .*)*+", re.MULTILINE)
# The cursor counts the text of a response as one stream.
_TEXT_STREAM = 1


class LogPosition:
    """The position in one log. It needs only the parameters `timestamps` and `since`, which all releases have.

    A log file has a time for each piece of a redrawn line, but a response shows only the first. So `since` may also
    select the end of the line before the position, which would look like a line of its own. Such a line is therefore
    requested from its beginning, and then recognised by its time.
    """

    def __init__(self, query: Mapping[str, object]) -> None:
        self._query = query
        self._cursor = Cursor()
        self._first_request_at: datetime | None = None
        # The time of the newest line with a carriage return, and for a position after such a line, that line's time.
        self._redrawn_ns = 0
        self._redrawn_before: dict[int, int] = {}

    def build_query(self) -> dict[str, object]:
        """Return the query for the rest of the log. Its response may repeat the last seconds."""
        query = {**self._query, "timestamps": True}
        since = Cursor(since_ns=self._redrawn_before.get(self._cursor.since_ns, self._cursor.since_ns)).since
        if since is None and query.get("tail") == 0:
            since = self._first_request_at  # no line has come yet, but some may have been written meanwhile
        self._first_request_at = self._first_request_at or datetime.now(UTC)
        if since is not None:
            query.pop("tail", None)
            query["since"] = since.isoformat()
        return query

    def filter_unread(self, frames: Iterable[Frame]) -> Iterator[Frame]:
        """Yield the notices and the unread text of a response to `build_query`, and advance the position."""
        unread_filter, splitter = UnreadFilter(self._cursor), _TimeSplitter(self._cursor.since_ns)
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
            self._advance_cursor(piece)
        if texts:
            yield TEXT, b"".join(texts)

    def _advance_cursor(self, piece: LogPiece) -> None:
        written_ns, _, text = piece
        if 0 < self._redrawn_ns == self._cursor.last_ns < written_ns:
            positions = (self._cursor.since_ns, self._cursor.next_ns)
            kept = {at_ns: line_ns for at_ns, line_ns in self._redrawn_before.items() if at_ns in positions}
            self._redrawn_before = kept | {written_ns: self._redrawn_ns}
        if b"\r" in text:
            self._redrawn_ns = written_ns
        self._cursor.advance(piece)


class _TimeSplitter:
    """Splits the text of one response wherever the time of its lines reaches another tenth of a second.

    It omits the lines that began before `since_ns`.
    """

    def __init__(self, since_ns: int) -> None:
        self._since_ns = since_ns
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
        return [piece for piece in pieces if piece[2] and not 0 < piece[0] < self._since_ns]


class Phase(Enum):
    """The state of the log of an attempt."""

    WAITING = auto()  # for its first or its next reading
    READING = auto()
    CLOSED = auto()


class AttemptLog:
    """One stream, or both, of the attempt `number`. `instance` is its instance as last seen.

    Unless `is_pinned`, the site chooses the attempt: the newest one that has written something.
    """

    def __init__(
        self, instance: answers.Allocation, number: int, query: Mapping[str, object], *, is_pinned: bool
    ) -> None:
        self.instance = instance
        self.number = number
        self.stream = str(query.get("stream", "both"))
        self.phase = Phase.WAITING
        self.has_begun = False
        self.retry_at = 0.0
        # Why the site could not deliver the log at the last reading, and how often that happened after the end.
        self.failure: Refusal | None = None
        self.failures_after_end = 0
        # Whether the last reading began when all the followed work had ended.
        self.was_read_after_work = False
        self._is_pinned = is_pinned
        self._position = LogPosition(query)
        self._notices: set[bytes] = set()
        self._retries = 0
        self._follows = False
        self._is_final_reading = False
        self._reached_end = False

    @property
    def has_ended(self) -> bool:
        """Whether the attempt writes no more."""
        return self.number < self.instance["attempt"] or self.instance["status"] not in UNENDED

    @property
    def is_machine_unreachable(self) -> bool:
        """Whether the last reading failed because the site did not get through to the attempt's machine."""
        return self.failure is not None and self.failure.status >= HTTPStatus.BAD_GATEWAY

    def is_due(self, checked_at: float) -> bool:
        """Return whether a reading should start, given that the site last answered at `checked_at`."""
        return checked_at >= self.retry_at or (self.has_ended and not self._is_final_reading)

    def is_complete(self, checked_at: float) -> bool:
        """Return whether all of the log has been read, given that the attempt was last checked at `checked_at`.

        A followed stream also ends when the site stops. Its end counts only if that of the attempt is seen right away.
        """
        if not (self._reached_end and self.has_ended):
            return False
        return self._is_final_reading or (self._follows and checked_at < self.retry_at)

    def describe_loss(self) -> str:
        """Return the sentence for a log that was closed with a `failure`."""
        assert self.failure is not None
        reason = self.failure.detail
        if self.is_machine_unreachable:
            reason = f"{format_machine_name(self.instance)} does not answer"
        return f"the output of attempt {self.number} may be incomplete: {reason}"

    def begin_reading(self) -> None:
        """Decide how the next reading goes."""
        has_no_slot = self.failure is not None and self.failure.status == HTTPStatus.TOO_MANY_REQUESTS
        # A build before the first attempt is polled, because only a numbered attempt's stream stops at its end.
        self._follows = not (self.has_ended or has_no_slot) and self.instance["attempt"] > 0
        self._is_final_reading = self.has_ended
        self.phase, self.has_begun = Phase.READING, True

    def read_frames(self, session: SiteSession, is_abandoned: Callable[[], bool]) -> Iterator[Frame]:
        """Yield the text and the notices that no earlier reading has brought. Raises Refusal if this one breaks off."""
        query = self._position.build_query() | {"follow": self._follows}
        if self._is_pinned and self.instance["attempt"]:
            query["attempt"] = self.number
        frames = session.client.log(build_log_path(self.instance), silence_max_s=SILENCE_MAX_S, **query)
        for kind, text in self._position.filter_unread(self._check_frames(frames, is_abandoned)):
            if kind != NOTICE:
                yield kind, text
            elif text not in self._notices:
                self._notices.add(text)
                yield kind, text

    def _check_frames(self, frames: Iterable[Frame], is_abandoned: Callable[[], bool]) -> Iterator[Frame]:
        """Yield the frames, but raise Refusal for a notice that the site cannot get at the rest of the log."""
        for kind, text in frames:
            if is_abandoned():
                return
            if kind == NOTICE and is_unavailable_log_notice(text):
                raise Refusal(LOG_BROKEN, format_notice(text), status=HTTPStatus.BAD_GATEWAY)
            self.failure, self._retries = None, 0
            yield kind, text

    def end_reading(self, refusal: Refusal | None) -> None:
        """Record how the reading has ended, and when the next one is due. Raise a refusal that no retry can help."""
        self.phase = Phase.WAITING
        # An attempt that never started has no log.
        self._reached_end = refusal is None or (
            refusal.status == HTTPStatus.NOT_FOUND and self._is_final_reading
        )
        if refusal is None or self._reached_end:
            self.failure, self._retries = None, 0
        elif _is_request_refused(refusal):
            raise refusal
        elif not _is_connection_error(refusal):
            self.failure = refusal
            self.failures_after_end += self._is_final_reading
        self.retry_at = time.monotonic() + compute_backoff_s(self._retries, RETRY_S, RETRY_MAX_S)
        if self.failure is not None:
            self._retries += 1


def format_notice(notice: bytes) -> str:
    """Return a notice about a log without its leading dots and its line break."""
    return notice.decode(errors="replace").removeprefix("... ").rstrip("\n")


def _is_request_refused(refusal: Refusal) -> bool:
    """Return whether the caller's own site rejects the query or the caller. `by` names another site that refuses."""
    return (
        isinstance(refusal, SiteRefusal)
        and refusal.status in (HTTPStatus.BAD_REQUEST, HTTPStatus.UNAUTHORIZED, HTTPStatus.FORBIDDEN)
        and "by" not in refusal.document
    )


def _is_connection_error(refusal: Refusal) -> bool:
    """Return whether the caller's own site was out of reach. That says nothing about the log."""
    if isinstance(refusal, SiteRefusal):
        return is_response_lost(refusal)
    return refusal.code != LOG_BROKEN


def _find_line_start(text: bytes, *, is_line_open: bool) -> int:
    """Return where the first line begins that does not continue an earlier text; the length if there is none."""
    if not is_line_open:
        return 0
    return text.find(b"\n") + 1 or len(text)
