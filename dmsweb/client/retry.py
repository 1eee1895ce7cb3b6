"""Repeats a request while the site cannot be reached."""

import time
from collections.abc import Callable, Collection
from functools import partial
from http import HTTPStatus

from capabilities.rules.backoff import compute_backoff_s
from capabilities.rules.refusal import Refusal
from dmsweb.client.errors import SiteRefusal
from node.actors.rules.headers import IN_PROGRESS

# A joined site does not answer. The agent says so in its place.
SITE_OFFLINE = "site_offline"
# Refusals after which the same request may succeed, and for how long it is repeated.
TRANSIENT_CODES = frozenset(
    {"connection_lost", "timed_out", "unreachable", "connection_refused", "request_timeout", SITE_OFFLINE}
)
RETRY_TIMEOUT_S = 60.0
# A lost response says little about the site, so the first repeats follow quickly.
QUICK_PAUSES_S = (0.0, *(compute_backoff_s(retries, first_s=0.05) for retries in range(4)))
GATEWAY_STATUSES = (502, 503, 504)


def is_response_lost(refusal: Refusal) -> bool:
    """Return whether the connection broke, or a proxy answered in the site's place. The site's errors have codes."""
    return refusal.code == "connection_lost" or (
        refusal.code == "refused" and refusal.status in GATEWAY_STATUSES
    )


def is_transient(refusal: Refusal, *, while_waiting: bool = False) -> bool:
    """Return whether the same request may succeed later.

    A single request fails at once if the site is down, or says that a machine is. A wait also outlasts that, a rate
    limit, and the login page of a foreign network that answers in the site's place.
    """
    if while_waiting and (
        refusal.status in (*GATEWAY_STATUSES, HTTPStatus.TOO_MANY_REQUESTS) or refusal.code == "not_a_site"
    ):
        return True
    return refusal.code in TRANSIENT_CODES or is_response_lost(refusal)


def is_outcome_unknown(refusal: Refusal) -> bool:
    """Return whether the site may have carried out the request all the same."""
    return (
        refusal.status >= HTTPStatus.INTERNAL_SERVER_ERROR
        or refusal.code == IN_PROGRESS
        or is_transient(refusal, while_waiting=True)
    )


def retry_lost_response[Result](request: Callable[[], Result]) -> Result:
    """Send a request that is safe to repeat, and a few more times within a second while its response is lost."""
    for pause_s in QUICK_PAUSES_S:
        try:
            return request()
        except Refusal as refusal:
            if not is_response_lost(refusal):
                raise
        time.sleep(pause_s)
    return request()


def repeat_keyed_request[Result](request: Callable[[], Result]) -> Result:
    """Repeat a request with an Idempotency-Key until the site tells its outcome, also across a restart."""
    return retry_while_unreachable(partial(retry_lost_response, request), also=(IN_PROGRESS, "site_down"))


def retry_while_unreachable[Result](
    work: Callable[[], Result], progress: Callable[[], int] = lambda: 0, *, also: Collection[str] = ()
) -> Result:
    """Do the work, and again after a pause while the connection is broken or the site restarts.

    The patience begins at the first break, and anew at each one before which `progress` has changed.
    `also` has further codes after which to try again. A joined site that was off from the start gets no patience.
    """
    until, retries, reached = 0.0, 0, -1
    while True:
        try:
            return work()
        except Refusal as refusal:
            if refusal.code == SITE_OFFLINE and isinstance(refusal, SiteRefusal) and refusal.precedes_contact:
                raise
            if progress() != reached:
                until, retries, reached = time.monotonic() + RETRY_TIMEOUT_S, 0, progress()
            pause_s = compute_backoff_s(retries, first_s=0.5)
            if not (is_transient(refusal) or refusal.code in also) or time.monotonic() + pause_s > until:
                raise
        time.sleep(pause_s)
        retries += 1
