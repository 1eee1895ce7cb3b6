"""Leases: how long a provider runs an instance without hearing from the orchestrator.

An instance has a lease while it may move to another site: until it has started, and after that if its ensemble node has
`failure_recovery: redeploy`. A lease counts from the newest message that the site may have received. So a silent site
gets no further lease, and counts as lost once its last lease, and the time to stop, must be over.
"""

from __future__ import annotations

from datetime import timedelta

from capabilities.rules.numbers import NUMBERS

SILENT = timedelta(seconds=NUMBERS.share_lost_s)
LATE = 2 * SILENT + timedelta(seconds=NUMBERS.share_ask_timeout_s)


def patience(*, starts: bool) -> timedelta:
    """Return after which silence a site counts as lost.

    While it `starts` something, requests give it a lease too, and it may have got one long after its last answer.
    """
    return LATE if starts else SILENT
