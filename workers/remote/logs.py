"""Logs of allocations on other sites: fetched part by part, and stored here once the allocation has ended.

Each request continues where the last answer ended. So a provider can restart its processes in between, and a reader
that follows the log waits while the provider does not answer.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime, timedelta

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from deployments.access.logs.cursor import unpack_log_pieces
from deployments.access.logs.query import LogQuery
from deployments.access.logs.text import LogPiece, build_broken_notice, build_log_notice
from deployments.models import Allocation
from deployments.models.allocation import END_KNOWN_AT
from deployments.remote.services.routing import route_to_allocation
from deployments.rules import states
from node.models import Node
from node.peers.rules.delivery import Unreachable
from workers.runtime.alone import alone
from workers.storage.site.attempts import logs_fetch
from workers.streams.log.storage import WHOLE, attempt_folder, keep_pieces

logger = logging.getLogger(__name__)
MOST_BYTES = 4 * NUMBERS.stream_part_text_bytes
LEAST_BYTES = NUMBERS.stream_part_bytes // 32
# Error codes of a busy site.
PASSING = {"mailbox_full", "rate_limit_exceeded", "request_timeout"}
LOOKED_AT = ("status", "attempt")


@dataclass(slots=True)
class Pulled:
    """The answer to one request."""

    pieces: list[LogPiece]
    cursor: str
    end: bool
    attempts: list[int]
    waited: bool


def pull(allocation: Allocation, query: LogQuery, cursor: str) -> Pulled:
    """Fetch the next part of the log from the allocation's site; Refusal says why there is none."""
    wanted: dict[str, object] = {
        "Cursor": cursor,
        "Stream": query.stream,
        "Follow": query.follow,
        "Attempt": query.attempt,
    }
    if query.tail is not None:
        wanted["Tail"] = query.tail
    wanted |= {
        name: at.isoformat()
        for name, at in (("Since", query.since), ("Until", query.until))
        if at is not None
    }
    answer = route_to_allocation(allocation, "logs", wanted).payload
    try:
        return Pulled(
            unpack_log_pieces(str(answer["Data"]), MOST_BYTES),
            str(answer["Cursor"]),
            bool(answer["EOF"]),
            [int(number) for number in answer.get("Attempts") or ()],
            bool(answer.get("Waited")),
        )
    except (KeyError, ValueError, TypeError) as fault:
        raise Unreachable("http", f"the answer is not a part of a log: {fault}") from None


def read(allocation: Allocation, query: LogQuery, stopped: Callable[[], bool]) -> Iterator[list[LogPiece]]:
    """Yield pieces of the log, with `follow` until its end or until `stopped()`. Wait for the start of the allocation.

    A failure before the first piece raises Refusal, a later one appears in the log. This yields at least once.
    """
    begun = False
    while query.follow and not allocation.attempt and allocation.status not in states.ALLOCATION_TERMINAL:
        if stopped():
            return
        if not begun:
            yield []
            begun = True
        time.sleep(NUMBERS.stream_pause_s)
        allocation.refresh_from_db(fields=LOOKED_AT)
    if not allocation.attempt and not query.attempt:
        yield []
        return
    cursor, lost_at = "", 0.0
    while not stopped():
        try:
            pulled = pull(allocation, query, cursor)
        except Refusal as refusal:
            waits = isinstance(refusal, Unreachable) or refusal.code in PASSING
            if not begun:
                raise
            now = time.monotonic()
            if not lost_at:
                lost_at = now
                if waits:
                    yield [build_log_notice(f"{refusal.detail}: trying again")]
            if not waits or now - lost_at > NUMBERS.stream_lost_s:
                yield [build_broken_notice(refusal.detail)]
                return
            time.sleep(NUMBERS.stream_pause_s)
            continue
        lost_at = 0.0
        cursor = pulled.cursor
        yield pulled.pieces
        begun = True
        if pulled.end:
            return
        if query.follow and not pulled.pieces and not pulled.waited:
            time.sleep(NUMBERS.stream_pause_s)


def whole(allocation: Allocation) -> bool:
    """Say whether the log of an ended allocation is stored here, as far as its site still had it."""
    mark = attempt_folder(allocation, allocation.attempt) / WHOLE
    if not mark.exists():
        with suppress(Refusal):  # its site may still have it
            logs_fetch(allocation)
    return mark.exists()


def comes(allocation: Allocation, now: datetime) -> bool:
    """Say whether the log of an allocation that has ended on another site is still on its way."""
    recent = (allocation.end_reported_at or allocation.ended_at or now) > now - timedelta(
        seconds=NUMBERS.remote_logs_late_s
    )
    return bool(allocation.node.site and allocation.attempt) and recent and not whole(allocation)


def keep(allocation: Allocation) -> None:
    """Copy the logs of all attempts from the allocation's site, ended ones only once; Refusal when it has none."""
    over = allocation.status in states.ALLOCATION_TERMINAL
    for attempt in pull(allocation, LogQuery(tail=0), "").attempts[-NUMBERS.log_attempts_kept :]:
        folder = attempt_folder(allocation, attempt)
        if (folder / WHOLE).exists():
            continue
        keep_pieces(allocation, attempt, _bounded(allocation, attempt))
        if over or attempt < allocation.attempt:
            (folder / WHOLE).touch()


def _bounded(allocation: Allocation, attempt: int) -> Iterator[list[LogPiece]]:
    cursor, left = "", 4 * NUMBERS.log_max_bytes
    query = LogQuery(attempt=attempt)
    while left > 0:
        pulled = pull(allocation, query, cursor)
        yield pulled.pieces
        if pulled.end or pulled.cursor == cursor:
            return
        # Even an empty part counts, so that a site that sends next to nothing cannot keep this loop running.
        left -= max(LEAST_BYTES, sum(len(piece[2]) for piece in pulled.pieces))
        cursor = pulled.cursor


@alone
def keep_if_due(allocation_id: str) -> None:
    """Store the log of an allocation that has ended on another site; do not ask again for a lost one."""
    row = Allocation.objects.select_related("node__identity").filter(pk=allocation_id).first()
    if row is None or not row.attempt or row.status not in states.ALLOCATION_TERMINAL or whole(row):
        return
    try:
        keep(row)
    except Unreachable as fault:
        logger.info("the log of %s: %s", row.pk, fault.detail)
    except Refusal as refusal:
        if refusal.code in PASSING:
            return
        logger.warning("the log of %s is not available: %s", row.pk, refusal.detail)
        folder = attempt_folder(row, row.attempt)
        folder.mkdir(parents=True, exist_ok=True, mode=0o700)
        (folder / WHOLE).touch()


def due(now: datetime) -> list[str]:
    """Return the allocations on other sites that have ended recently and whose logs are not stored here."""
    remote = Node.known.exclude(site="").values("pk")
    rows = (
        Allocation.objects.alias(end_known_at=END_KNOWN_AT)
        .filter(
            node__in=remote,
            status__in=states.ALLOCATION_TERMINAL,
            attempt__gt=0,
            end_known_at__gt=now - timedelta(seconds=NUMBERS.remote_logs_late_s),
        )
        .defer("spec")
    )
    return [row.pk for row in rows.select_related("deployment").order_by("ended_at")[:1000] if not whole(row)]
