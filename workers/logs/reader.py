"""Reads the log of one attempt from a position on, also while the attempt ends.

When an execution ends, the node stores its log in files and removes the execution. A reader then continues in the
files, at the same byte. Only a live view of a service may skip a part of the log, and it says so.
"""

import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field, replace
from typing import Protocol

from capabilities.config.numbers import NUMBERS
from deployments.logs.rules.cursor import MARK_NS, SECOND_NS, Cursor, UnreadFilter, find_tail_position
from deployments.logs.rules.query import LogQuery
from deployments.logs.rules.redraws import CURSOR_UP
from deployments.logs.rules.text import NOTICE, LogPiece, build_log_notice, build_skipped_notice
from node.p2p.buckets import TokenBucket
from workers.executors.base import Cause, ExecutorError

PAUSE_S = 0.5
AFTER_GAP_LINES = 100


class AttemptLogSource(Protocol):
    """The log of one attempt, which is first with its execution and later in files."""

    def read_live(self, query: LogQuery, stopped: Callable[[], bool]) -> Iterator[list[LogPiece]]:
        """Yield the log from the execution. ExecutorError `gone` when there is none, or it is removed meanwhile."""

    def read_stored(self, query: LogQuery) -> Iterator[list[LogPiece]]:
        """Yield the log from the stored files, if there are any."""

    def is_running(self) -> bool:
        """Say whether the attempt has not ended yet."""


@dataclass(slots=True)
class LagDetector:
    """Says whether a reader has fallen behind the log.

    It compares the age of each piece with the least age seen so far. An engine with another clock, or the history at
    the beginning, therefore does not look like a slow reader.
    """

    most_s: float
    _least_ns: int = field(default=1 << 62)

    def is_too_far_behind(self, at_ns: int, now_ns: int) -> bool:
        """Register a piece that was written at `at_ns`; True when the reader should skip to the end."""
        age = now_ns - at_ns
        self._least_ns = min(self._least_ns, age)
        return age - self._least_ns > self.most_s * SECOND_NS


def anchor_log_cursor(source: AttemptLogSource, query: LogQuery, cursor: Cursor) -> None:
    """Set a new cursor to the beginning of the query, so that the next request continues from there.

    The query itself cannot be repeated, because "the last ten lines" change all the time, and the time of a line may be
    inexact.
    """
    if cursor.since_ns or cursor.later or cursor.seen_out or cursor.seen_err:
        return
    if (query.tail is None and query.since is None) or not source.is_running():
        return  # the log of an ended attempt no longer changes
    if query.tail is not None:
        if position := _find_tail_start(source, query, query.tail):
            cursor.anchor(*position)
    elif query.since_ns is not None:
        since_ns = query.since_ns - query.since_ns % MARK_NS
        out = err = 0
        fresh = Cursor(since_ns=since_ns)
        for batch in _read_snapshot(source, replace(query, since=fresh.since, until=query.since)):
            for at_ns, stream, payload in batch:
                if 0 < at_ns < query.since_ns:
                    out += len(payload) * (stream == 1)
                    err += len(payload) * (stream == 2)
        cursor.anchor(since_ns, out, err)


def _find_tail_start(source: AttemptLogSource, query: LogQuery, count: int) -> tuple[int, int, int] | None:
    """Return the position before the last `count` lines, as `find_tail_position` does."""
    if query.omit_redraws:
        pieces = [piece for batch in _read_snapshot(source, query) for piece in batch]
        if pieces and pieces[0][1] == NOTICE:
            return 0, 0, 0  # only a reader from the beginning is told that older lines are lost
        count += sum(payload.count(CURSOR_UP) for _, _, payload in pieces)
    return find_tail_position(lambda lines: _read_snapshot(source, replace(query, tail=lines)), count)


def read_attempt_log(
    source: AttemptLogSource, query: LogQuery, cursor: Cursor, stopped: Callable[[], bool]
) -> Iterator[list[LogPiece]]:
    """Yield what the query asks for after the cursor `cursor`, and move the cursor.

    With `follow`, continue until the attempt ends or `stopped()` is true.
    """
    anchor_log_cursor(source, query, cursor)
    waited = False
    while not stopped():
        try:
            yield from _follow_live(source, query, cursor, stopped)
            return
        except ExecutorError as error:
            if error.cause == Cause.GONE or not error.transient or not source.is_running():
                break
            if not query.follow:
                yield [build_log_notice(f"the log cannot be read now: {error.detail}")]
                break
            if not waited:
                yield [build_log_notice(f"{error.detail}: trying again")]
                waited = True
            time.sleep(PAUSE_S)
    if not stopped():
        yield from _read_after_cursor(cursor, query, source.read_stored(build_resume_query(query, cursor)))


def build_resume_query(query: LogQuery, cursor: Cursor) -> LogQuery:
    """Return the rest of the query after the cursor."""
    if cursor.since is not None:
        return replace(query, tail=None, since=cursor.since)
    if cursor.later:
        return replace(query, tail=None, since=None)
    return query


def _read_snapshot(source: AttemptLogSource, query: LogQuery) -> Iterator[list[LogPiece]]:
    """Yield the current log, from the execution or else from the stored files."""
    snapshot_query = replace(query, follow=False)
    try:
        yield from source.read_live(snapshot_query, lambda: False)
    except ExecutorError:
        yield from source.read_stored(snapshot_query)


def _read_after_cursor(
    cursor: Cursor, query: LogQuery, batches: Iterator[list[LogPiece]]
) -> Iterator[list[LogPiece]]:
    rest = UnreadFilter(cursor)
    begun = bool(cursor.since_ns or cursor.seen_out or cursor.seen_err)
    for batch in batches:
        if begun and not any(stream for _, stream, _ in batch):
            continue  # the first request has already received the notices before the first line
        begun = False
        if left := rest.drop_seen(batch):
            for piece in left:
                cursor.advance(piece, within_lines=query.omit_redraws)
            yield left


def _follow_live(
    source: AttemptLogSource, query: LogQuery, cursor: Cursor, stopped: Callable[[], bool]
) -> Iterator[list[LogPiece]]:
    """Yield the log from the execution. A live view that is too far behind skips to near the end."""
    while True:
        lag = LagDetector(NUMBERS.log_behind_max_s)
        may_skip = query.follow and not query.whole
        # Limit the rate after the first second's worth, so that a very fast log does not occupy a core.
        pace = TokenBucket(NUMBERS.log_follow_bytes_per_s, NUMBERS.log_follow_bytes_per_s)
        left_ns = 0
        for batch in _read_after_cursor(
            cursor, query, source.read_live(build_resume_query(query, cursor), stopped)
        ):
            yield batch
            at_ns = batch[-1][0]
            if may_skip and at_ns and lag.is_too_far_behind(at_ns, time.time_ns()):
                may_skip = source.is_running()
                left_ns = at_ns if may_skip else 0
                if left_ns:
                    break
            if may_skip:
                now = time.monotonic()
                # After a longer wait the view is too far behind anyway, and skips.
                wait_s = pace.spend(now, sum(len(piece[2]) for piece in batch))
                until = now + min(wait_s, NUMBERS.log_behind_max_s)
                while (left_s := until - time.monotonic()) > 0 and not stopped():
                    time.sleep(min(left_s, PAUSE_S))
        if not left_ns:
            return
        near_end = Cursor()
        anchor_log_cursor(source, replace(query, tail=AFTER_GAP_LINES, since=None), near_end)
        # A busy machine also delays a slow log. Nothing lies between the reader and its end then.
        if near_end.since_ns > left_ns:
            cursor.anchor(near_end.since_ns, near_end.seen_out, near_end.seen_err)
            yield [build_skipped_notice(f"{(near_end.since_ns - left_ns) / SECOND_NS:.1f} s of it")]
