"""The log source of the site: reads from the executor while an attempt runs, and from stored files after its end."""

from __future__ import annotations

import contextlib
import itertools
import json
import time
from collections.abc import Callable, Iterator
from dataclasses import replace
from functools import partial

from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from deployments.access.logs.cursor import Cursor, unpack_log_pieces
from deployments.access.logs.query import PREVIOUS, LogQuery
from deployments.access.logs.text import LogPiece, build_broken_notice, build_log_notice, render_log
from deployments.access.worker_interfaces import LogChunk
from deployments.lifecycle.allocation.instances import list_earlier_instances, resolve_log_instance
from deployments.lifecycle.allocation.services.recovery import preview_next_attempt
from deployments.models import Allocation
from deployments.remote.services.routing import load_allocation_site
from deployments.rules import states
from deployments.spec.ensemble.model import AllocationType
from deployments.spec.ensemble.secrets import list_allocation_secrets
from deployments.storage.secret.rules.masking import render_placeholders
from deployments.storage.secret.services import load_secret_masks
from node.workers.selectors import list_absence_reasons
from workers.executors.base import BUILDING, Cause, ExecutorError
from workers.remote import logs
from workers.storage.site.attempts import LOG, has_copy, logs_fetch, stored
from workers.streams import questions
from workers.streams.log import files
from workers.streams.log.reader import begin, read
from workers.streams.log.storage import attempt_folder, folder_of, keep_logs, kept_attempts, live, wrote
from workers.streams.node import NodeAway, ask_node, never, on_other_node, read_stream

__all__ = ["AllocationLogs", "folder_of", "keep_logs"]
FOLLOW_PAUSE_S = 0.5
LOOKED_AT = ("status", "execution_id", "attempt", "progress")
Tagged = tuple[int, list[LogPiece]]
Tell = Callable[[bytes], None]


class AllocationLogs:
    """The `LogSource` of this site."""

    def read(
        self,
        allocation_id: str,
        query: LogQuery,
        *,
        stopped: Callable[[], bool] = never,
        tell: Tell | None = None,
    ) -> Iterator[bytes]:
        """Yield chunks; see `deployments.access.worker_interfaces.LogSource`."""
        allocation = Allocation.objects.select_related("node__identity").get(pk=allocation_id)
        allocation, query = resolve_log_instance(allocation, query)
        if _only_on_its_node(allocation, query):
            asked = questions.LogText(allocation.pk, query, notices_apart=tell is not None)
            return _until_lost(read_stream(allocation.node, asked, stopped, tell), tell)
        _fetch(allocation, query)
        if load_allocation_site(allocation):
            batches = self._of_site(allocation, query, stopped)
        else:
            batches = _batches(self._pieces(allocation, self._resolved(allocation, query), stopped))
        if list_allocation_secrets(allocation.parsed_spec):
            batches = render_placeholders(batches, partial(load_secret_masks, allocation), exact=query.exact)
        return render_log(
            batches,
            query,
            matches_max=NUMBERS.log_search_matches_max,
            search_max_s=NUMBERS.log_search_max_s,
            tell=tell,
        )

    def part(
        self, allocation_id: str, query: LogQuery, cursor: Cursor, *, most_bytes: int, wait_s: float
    ) -> LogChunk:
        """Return the next pieces; see `deployments.access.worker_interfaces.LogSource`."""
        allocation = Allocation.objects.select_related("node__identity").get(pk=allocation_id)
        allocation, query = resolve_log_instance(allocation, query)
        if _only_on_its_node(allocation, query):
            asked = questions.LogPart(allocation.pk, query, str(cursor), most_bytes, wait_s)
            part = questions.PartOfLog(**json.loads(ask_node(allocation.node, asked)))
            cursor.copy_from(Cursor.parse(part.cursor))
            return LogChunk(unpack_log_pieces(part.data, 4 * NUMBERS.stream_part_text_bytes), part.end)
        _fetch(allocation, query)
        if not query.attempt or not cursor.attempt:
            query = self._resolved(allocation, query)
        else:
            query = replace(query, attempt=cursor.attempt)
        ends_at = time.monotonic() + wait_s

        def stopped() -> bool:
            return query.follow and time.monotonic() >= ends_at

        query = replace(query, whole=True)  # a slow reader asks for more later, so nothing may be skipped
        pieces: list[LogPiece] = []
        if not cursor.attempt and (attempt := query.attempt or self._written(allocation)):
            cursor.switch_attempt(attempt)
            begin(Attempt(allocation, attempt), query, cursor)
            if not query.attempt:
                pieces += _named(allocation, attempt)
        size = 0
        for attempt, batch in self._pieces(allocation, query, stopped, replace(cursor)):
            cursor.switch_attempt(attempt)
            if not size:
                # After the first piece, wait only a moment for more, so that they travel together.
                ends_at = min(ends_at, time.monotonic() + NUMBERS.stream_gather_s)
            for piece in batch:
                if size and size + len(piece[2]) > most_bytes:
                    return LogChunk(pieces, end=False)
                pieces.append(piece)
                size += len(piece[2])
                cursor.advance(piece)
        return LogChunk(pieces, end=not stopped())

    def attempts(self, allocation_id: str) -> list[int]:
        """Return the attempts whose logs can be read, oldest first."""
        allocation = Allocation.objects.select_related("node").get(pk=allocation_id)
        if _only_on_its_node(allocation, LogQuery()):
            numbers: list[int] = json.loads(ask_node(allocation.node, questions.LogAttempts(allocation.pk)))
            return numbers
        # Another machine may have the logs of earlier instances. It keeps the last attempt of each.
        earlier = list_earlier_instances(allocation).values_list("attempt", flat=True)
        kept = (
            number
            for number in (*kept_attempts(allocation), *stored(allocation, LOG))
            if allocation.current or number <= allocation.attempt
        )
        return sorted({*earlier, *kept, allocation.attempt} - {0})

    def write(self, allocation_id: str) -> str:
        """Write both streams to files as they are now, and return their folder."""
        allocation = Allocation.objects.select_related("node__identity").get(pk=allocation_id)
        if _only_on_its_node(allocation, LogQuery()):
            return str(json.loads(ask_node(allocation.node, questions.LogFolder(allocation.pk))))
        _fetch(allocation, LogQuery())
        over = allocation.status in states.ALLOCATION_TERMINAL
        if load_allocation_site(allocation) and not (over and logs.whole(allocation)):
            logs.keep(allocation)
        elif not over:
            keep_logs(allocation)
        return str(folder_of(allocation))

    def _of_site(
        self, allocation: Allocation, query: LogQuery, stopped: Callable[[], bool]
    ) -> Iterator[list[LogPiece]]:
        """Return the log of an allocation on another site, from here if it is complete here, else from there."""
        kept = set(kept_attempts(allocation))
        over = allocation.status in states.ALLOCATION_TERMINAL
        if over and logs.whole(allocation):
            return _batches(self._pieces(allocation, self._resolved(allocation, query), stopped))
        reading = logs.read(allocation, query, stopped)
        try:
            # Read the first batch now, so that a refusal reaches the caller at once.
            first = next(reading, [])
        except Refusal as refusal:
            if not kept:
                raise
            told = [build_log_notice(f"{refusal.detail}: this is the part that was stored here before")]
            wanted = replace(query, follow=False, attempt=query.attempt or max(kept))
            here = _batches(self._pieces(allocation, self._resolved(allocation, wanted), stopped))
            return itertools.chain([told], here)
        return itertools.chain([first], reading)

    def _resolved(self, allocation: Allocation, query: LogQuery) -> LogQuery:
        """Return the query with the number of the attempt. 0 stays, and means the newest attempt at any time.

        Refusal `not_found` when the attempt has no log.
        """
        wanted = query.attempt
        if wanted == 0:
            return query
        known = sorted({*kept_attempts(allocation), allocation.attempt} - {0})
        if wanted == PREVIOUS:
            earlier = [number for number in known if number < allocation.attempt]
            wanted = earlier[-1] if earlier else 0
        if wanted not in known:
            kept = ", ".join(map(str, known)) or "none, as the allocation has not started yet"
            which = f"attempt {query.attempt}" if query.attempt > 0 else "an attempt before this one"
            raise Refusal(
                "not_found", f"there is no log of {which}", status=404, hint=f"attempts with a log: {kept}"
            )
        return replace(query, attempt=wanted)

    def _written(self, allocation: Allocation) -> int:
        """Return the newest attempt that has written something, or else the newest attempt."""
        newest = allocation.attempt or int(_built(allocation))
        if newest < 2 or Attempt(allocation, newest).wrote():
            return newest
        former = (
            () if allocation.current else list_earlier_instances(allocation).values_list("attempt", flat=True)
        )
        first = max(former, default=0)
        earlier = (number for number in reversed(kept_attempts(allocation)) if first < number < newest)
        return next((number for number in earlier if Attempt(allocation, number).wrote()), newest)

    def _pieces(
        self,
        allocation: Allocation,
        query: LogQuery,
        stopped: Callable[[], bool],
        cursor: Cursor | None = None,
    ) -> Iterator[Tagged]:
        """Yield the log of one attempt, and with `follow` also the logs of later attempts until the allocation ends.

        Without a number, begin with the newest attempt that has written something. Wait for an attempt that has not
        started yet. With a cursor, begin with its attempt, after the part that was already read.
        """
        place = cursor or Cursor()
        following = query.follow and query.attempt in (0, allocation.attempt)
        if allocation.type == AllocationType.TASK:
            query = replace(query, whole=True)
        wanted, done = place.attempt or query.attempt or self._written(allocation), 0
        if not (place.attempt or query.attempt) and (named := _named(allocation, wanted)):
            yield wanted, named
        if following:
            yield from _while_prepared(allocation, query, place, stopped)
        while True:
            if wanted and (not following or wanted < allocation.attempt or _begun(allocation)):
                place.switch_attempt(wanted)
                asked = replace(query, attempt=wanted, follow=following and wanted == allocation.attempt)
                for batch in read(Attempt(allocation, wanted), asked, place, stopped):
                    yield wanted, batch
                done = wanted
            if not following or (query.attempt and done):
                return
            while not stopped() and not (allocation.attempt > done and _begun(allocation)):
                if allocation.status in states.ALLOCATION_TERMINAL:
                    return
                time.sleep(FOLLOW_PAUSE_S)
                allocation.refresh_from_db(fields=LOOKED_AT)
            if stopped():
                return
            wanted = allocation.attempt
            if done:
                yield wanted, [build_log_notice(f"attempt {wanted} begins")]


def _only_on_its_node(allocation: Allocation, query: LogQuery) -> bool:
    """Say whether another node of the site has to be asked, because the site has no copy of the log."""
    if not on_other_node(allocation.node):
        return False
    number = allocation.attempt - 1 if query.attempt == PREVIOUS else query.attempt or allocation.attempt
    ended = number < allocation.attempt or allocation.status in states.ALLOCATION_TERMINAL
    if not ended:
        return True
    if has_copy(allocation, number):
        return False
    # The last attempt of a lost node has no copy. Without a number, an earlier one is better than a refusal.
    earlier = not query.attempt and any(attempt < number for attempt in stored(allocation, LOG))
    return not (earlier and list_absence_reasons(allocation.node_id, timezone.now()))


def _fetch(allocation: Allocation, query: LogQuery) -> None:
    """Bring the logs that only the site's storage has. The log of a running attempt does not depend on that."""
    try:
        logs_fetch(allocation)
    except Refusal:
        if query.attempt or allocation.status in states.ALLOCATION_TERMINAL:
            raise


def _until_lost(chunks: Iterator[bytes], tell: Tell | None) -> Iterator[bytes]:
    """Yield the log of another node, and end it with a notice if that node goes away."""
    try:
        yield from chunks
    except NodeAway:
        lost = build_broken_notice("the connection to its node was lost")[2]
        if tell:
            tell(lost)
        yield b"" if tell else b"\n" + lost


def _while_prepared(
    allocation: Allocation, query: LogQuery, place: Cursor, stopped: Callable[[], bool]
) -> Iterator[Tagged]:
    """Follow a build that comes before the first attempt. The log of that attempt continues after the cursor."""
    while not allocation.attempt and not stopped():
        if _built(allocation):
            place.switch_attempt(1)
            for batch in read(Attempt(allocation, 1), replace(query, attempt=1), place, stopped):
                yield 1, batch
            return
        if allocation.status in states.ALLOCATION_TERMINAL:
            return
        time.sleep(FOLLOW_PAUSE_S)
        allocation.refresh_from_db(fields=LOOKED_AT)


def _built(allocation: Allocation) -> bool:
    """Say whether the preparation of an allocation without an attempt builds its image, or has built it."""
    return allocation.progress.startswith(BUILDING) or wrote(allocation, 1)


def _named(allocation: Allocation, attempt: int) -> list[LogPiece]:
    """Return a notice when the log is not that of the newest attempt."""
    if attempt >= allocation.attempt or not allocation.current:
        return []
    text = f"this is the log of attempt {attempt}: attempt {allocation.attempt} has written nothing yet"
    return [build_log_notice(text)]


def _begun(allocation: Allocation) -> bool:
    """Say whether the newest attempt has started. A row that waits for its start already has the new number.

    The log of one whose image is being built begins with the output of the build.
    """
    over = allocation.status in states.ALLOCATION_TERMINAL
    writes = allocation.status != Allocation.Status.PENDING or allocation.progress.startswith(BUILDING)
    return allocation.attempt > 0 and (over or writes)


class Attempt:
    """The log of one attempt; implements `workers.streams.log.reader.Source`."""

    def __init__(self, allocation: Allocation, number: int) -> None:
        self.allocation = preview_next_attempt(allocation) if number > allocation.attempt else allocation
        self.number = number

    def live(self, query: LogQuery, stopped: Callable[[], bool]) -> Iterator[list[LogPiece]]:
        """Yield the log from the execution."""
        row = self.allocation
        if self.number != row.attempt or row.status in states.ALLOCATION_TERMINAL:
            raise ExecutorError(Cause.GONE, "the attempt has ended")
        yield from live(row, query, stopped)

    def kept(self, query: LogQuery) -> Iterator[list[LogPiece]]:
        """Yield the log that was stored when the attempt ended."""
        return files.read(
            attempt_folder(self.allocation, self.number),
            query.stream,
            tail=query.tail,
            since_ns=query.since_ns,
            until_ns=query.until_ns,
        )

    def runs(self) -> bool:
        """Say whether the attempt has not ended, by reading its row again."""
        rows = Allocation.objects.filter(pk=self.allocation.pk, attempt__lte=self.number)
        return rows.exclude(status__in=states.ALLOCATION_TERMINAL).exists()

    def wrote(self) -> bool:
        """Say whether the attempt has written anything."""
        with contextlib.suppress(ExecutorError):
            if any(self.live(LogQuery(tail=1), never)):
                return True
        return wrote(self.allocation, self.number)


def _batches(tagged: Iterator[Tagged]) -> Iterator[list[LogPiece]]:
    for _, batch in tagged:
        yield batch
