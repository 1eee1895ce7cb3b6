"""Repeats a request while the site cannot be reached."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import TypeVar

from capabilities.rules.refusal import Refusal

# Refusals after which the same request may succeed, and for how long it is repeated.
TRANSIENT_CODES = frozenset(
    {"connection_lost", "timed_out", "unreachable", "connection_refused", "request_timeout"}
)
RETRY_TIMEOUT_S = 60.0
Result = TypeVar("Result")


def retry_while_unreachable(work: Callable[[], Result], progress: Callable[[], int] = lambda: 0) -> Result:
    """Do the work, and again after a pause while the connection is broken or the site restarts.

    The patience begins at the first break, and anew at each one before which `progress` has changed.
    """
    until, pause_s, reached = 0.0, 0.0, -1
    while True:
        try:
            return work()
        except Refusal as refusal:
            if progress() != reached:
                until, pause_s, reached = time.monotonic() + RETRY_TIMEOUT_S, 0.5, progress()
            if refusal.code not in TRANSIENT_CODES or time.monotonic() + pause_s > until:
                raise
        time.sleep(pause_s)
        pause_s *= 2
