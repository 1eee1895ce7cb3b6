"""Logs of allocations on other sites: fetched part by part, and copied to this site while they grow.

Each request continues where the last answer ended. So a provider can restart its processes in between, and a reader
that follows the log waits while the provider does not answer.
"""

import logging
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime, timedelta

from django.db.models import Exists, OuterRef

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from deployments.logs.rules.cursor import unpack_log_pieces
from deployments.logs.rules.query import LogQuery
from deployments.logs.rules.text import LogPiece, build_broken_notice, build_log_notice
from deployments.models import Allocation, Part
from deployments.models.allocation import END_KNOWN_AT
from deployments.remote.services.routing import (
    RoutedResponse,
    build_instance_reference,
    load_allocation_site,
    route_to_allocation,
    route_to_destination,
)
from deployments.results.release import require_results_destination
from deployments.rules import states
from deployments.rules.paths import build_allocation_path
from node.models import Node, Peer
from node.peers.rules.delivery import Unreachable
from node.peers.selectors.names import get_site_name
from workers.logs.storage import (
    COMPLETE_MARKER,
    add_missing_notices,
    append_log_pieces,
    get_attempt_folder,
    is_attempt_outdated,
    read_copy_cursor,
    store_log_pieces,
)
from workers.runtime.task_locks import run_exclusively
from workers.storage.attempts import fetch_stored_logs

logger = logging.getLogger(__name__)
PART_MAX_BYTES = 4 * NUMBERS.stream_part_text_bytes
PART_MIN_BYTES = NUMBERS.stream_part_bytes // 32
# One turn copies this many parts of a running log, so that a very fast one leaves time for the others.
COPIED_PARTS_MAX = 16
# Error codes of a busy site.
TRANSIENT_CODES = {"mailbox_full", "rate_limit_exceeded", "request_timeout"}
POLLED_FIELDS = ("status", "attempt")


@dataclass(slots=True)
class RemoteLogPart:
    """The answer to one request."""

    pieces: list[LogPiece]
    cursor: str
    end: bool
    attempts: list[int]
    waited: bool


def fetch_remote_log_part(allocation: Allocation, query: LogQuery, cursor: str) -> RemoteLogPart:
    """Fetch the next part of the log from the allocation's site; Refusal says why there is none."""
    request: dict[str, object] = {
        "Cursor": cursor,
        "Stream": query.stream,
        "Follow": query.follow,
        "Attempt": query.attempt,
    }
    if query.tail is not None:
        request["Tail"] = query.tail
    if query.omit_redraws:
        request["OmitRedraws"] = True
    request |= {
        name: at.isoformat()
        for name, at in (("Since", query.since), ("Until", query.until))
        if at is not None
    }
    response = _send_log_request(allocation, request).payload
    try:
        return RemoteLogPart(
            unpack_log_pieces(str(response["Data"]), PART_MAX_BYTES),
            str(response["Cursor"]),
            bool(response["EOF"]),
            [int(number) for number in response.get("Attempts") or ()],
            bool(response.get("Waited")),
        )
    except (KeyError, ValueError, TypeError) as error:
        raise Unreachable("http", f"the answer is not a part of a log: {error}") from None


def _send_log_request(allocation: Allocation, request: dict[str, object]) -> RoutedResponse:
    """Ask the allocation's site, also if this site has ended their agreement and forgotten it."""
    site = load_allocation_site(allocation)
    parts = Part.objects.filter(deployment=allocation.deployment_id, site=site)
    if Peer.objects.filter(did=site).exists() or not (part := parts.first()) or not part.former_addresses:
        return route_to_allocation(allocation, "logs", request)
    return route_to_destination(
        require_results_destination(allocation),
        build_allocation_path(allocation.deployment_id, "logs"),
        build_instance_reference(allocation, part).wire() | request,
        timeout_s=NUMBERS.stream_open_timeout_s,
    )


def read_remote_log(
    allocation: Allocation, query: LogQuery, stopped: Callable[[], bool]
) -> Iterator[list[LogPiece]]:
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
        allocation.refresh_from_db(fields=POLLED_FIELDS)
    if not allocation.attempt and not query.attempt:
        yield []
        return
    cursor, lost_at = "", 0.0
    while not stopped():
        try:
            part = fetch_remote_log_part(allocation, query, cursor)
        except Refusal as refusal:
            waits = isinstance(refusal, Unreachable) or refusal.code in TRANSIENT_CODES
            if not begun:
                raise
            now, reason = time.monotonic(), refusal.detail
            if isinstance(refusal, Unreachable):
                logger.debug("the log of %s: %s", allocation.pk, refusal.detail)
                reason = f"{get_site_name(allocation.node.site)} does not answer"
            if not lost_at:
                lost_at = now
                if waits:
                    yield [build_log_notice(f"{reason}: trying again")]
            if not waits or now - lost_at > NUMBERS.stream_lost_s:
                yield [build_broken_notice(reason)]
                return
            time.sleep(NUMBERS.stream_pause_s)
            continue
        lost_at = 0.0
        cursor = part.cursor
        yield part.pieces
        begun = True
        if part.end:
            return
        if query.follow and not part.pieces and not part.waited:
            time.sleep(NUMBERS.stream_pause_s)


def has_complete_log(allocation: Allocation) -> bool:
    """Say whether the log of an ended allocation is stored here, or is no longer available or kept."""
    mark = get_attempt_folder(allocation, allocation.attempt) / COMPLETE_MARKER
    if mark.exists() or is_attempt_outdated(allocation, allocation.attempt):
        return True
    with suppress(Refusal):  # its site may still have it
        fetch_stored_logs(allocation)
    return mark.exists()


def is_log_pending(allocation: Allocation, now: datetime) -> bool:
    """Say whether the log of an allocation that has ended on another site is still on its way."""
    recent = (allocation.end_known_at or now) > now - timedelta(seconds=NUMBERS.remote_logs_late_s)
    return bool(allocation.node.site and allocation.attempt) and recent and not has_complete_log(allocation)


def store_remote_logs(allocation: Allocation) -> None:
    """Copy the logs of all attempts from the allocation's site, ended ones only once; Refusal when it has none."""
    has_ended = allocation.status in states.ALLOCATION_TERMINAL
    for attempt in fetch_remote_log_part(allocation, LogQuery(tail=0), "").attempts[
        -NUMBERS.log_attempts_kept :
    ]:
        folder = get_attempt_folder(allocation, attempt)
        if (folder / COMPLETE_MARKER).exists() or is_attempt_outdated(allocation, attempt):
            continue
        store_log_pieces(allocation, attempt, _stream_bounded_log(allocation, attempt))
        if has_ended or attempt < allocation.attempt:
            (folder / COMPLETE_MARKER).touch()


def _stream_bounded_log(allocation: Allocation, attempt: int) -> Iterator[list[LogPiece]]:
    cursor, left = "", 6 * NUMBERS.log_max_bytes  # more than the files of both streams hold
    query = LogQuery(attempt=attempt)
    while left > 0:
        part = fetch_remote_log_part(allocation, query, cursor)
        yield part.pieces
        if part.end or part.cursor == cursor:
            return
        # Even an empty part counts, so that a site that sends next to nothing cannot keep this loop running.
        left -= max(PART_MIN_BYTES, sum(len(piece[2]) for piece in part.pieces))
        cursor = part.cursor


def _extend_log_copy(allocation: Allocation) -> None:
    """Fetch what a running attempt has written since the last call. Its site may end the agreement, or never return."""
    attempt = allocation.attempt
    for _ in range(COPIED_PARTS_MAX):
        cursor = read_copy_cursor(allocation, attempt)
        part = fetch_remote_log_part(allocation, LogQuery(attempt=attempt), cursor)
        if part.pieces:
            append_log_pieces(allocation, attempt, part.pieces, start=cursor, end=part.cursor)
        if part.end or not part.pieces:
            return


@run_exclusively
def keep_if_due(allocation_id: str) -> None:
    """Store the log of an allocation on another site, as far as it is written; do not ask again for a lost one."""
    row = Allocation.objects.select_related("node__identity").filter(pk=allocation_id).first()
    if row is not None and row.status == Allocation.Status.RUNNING:
        try:
            _extend_log_copy(row)
        except (Refusal, OSError) as error:
            logger.debug("copying the log of %s: %s", row.pk, error)
        return
    if (
        row is None
        or not row.attempt
        or row.status not in states.ALLOCATION_TERMINAL
        or has_complete_log(row)
    ):
        return
    try:
        store_remote_logs(row)
    except Unreachable as error:
        logger.info("the log of %s: %s", row.pk, error.detail)
    except Refusal as refusal:
        if refusal.code in TRANSIENT_CODES:
            return
        logger.warning("the log of %s is not available: %s", row.pk, refusal.detail)
        folder = get_attempt_folder(row, row.attempt)
        folder.mkdir(parents=True, exist_ok=True, mode=0o700)
        notice = build_log_notice(f"this log may be incomplete: {refusal.detail}")
        add_missing_notices(folder, [notice[2]])
        (folder / COMPLETE_MARKER).touch()


def list_running_remote_logs() -> list[str]:
    """Return the allocations that run on other sites, except those that have fallen silent."""
    parts = Part.objects.filter(deployment=OuterRef("deployment"), site=OuterRef("node__site"), lost_at=None)
    rows = Allocation.objects.filter(Exists(parts), status=Allocation.Status.RUNNING, attempt__gt=0)
    return list(rows.order_by().values_list("pk", flat=True))


def list_pending_remote_logs(now: datetime) -> list[str]:
    """Return the allocations on other sites that have ended recently and whose logs are not stored here."""
    remote = Node.known.exclude(site="").values("pk")
    rows = (
        Allocation.objects.alias(known_end=END_KNOWN_AT)
        .filter(
            node__in=remote,
            status__in=states.ALLOCATION_TERMINAL,
            attempt__gt=0,
            known_end__gt=now - timedelta(seconds=NUMBERS.remote_logs_late_s),
        )
        .defer("spec")
    )
    return [
        row.pk
        for row in rows.select_related("deployment").order_by("ended_at")[:1000]
        if not has_complete_log(row)
    ]
