"""Messages that providers send on their own: bids, and reports on jobs."""

from __future__ import annotations

from collections.abc import Mapping
from datetime import datetime
from typing import Any

from django.db import transaction

from deployments.models import BidRequest, Deployment, Part
from deployments.placement.bids.services.rounds import round_answered
from deployments.placement.bids.services.sampling import unentitled
from deployments.remote.messages import JobState
from deployments.remote.services.grants import ensemble_grant
from deployments.remote.services.parts import part_wake
from deployments.remote.services.received_reports import report_take
from deployments.rules import states
from deployments.services.stop import ADVANCE
from node.models import Peer
from node.wake import enqueue_on_commit


def bids_arrived(did: str, ensemble_id: str, nonce: int, document: Mapping[str, Any], now: datetime) -> str:
    """Store the bids of a site for an open round; return why they do not count, empty if they do."""
    request = BidRequest.objects.filter(deployment_id=ensemble_id, round=nonce).first()
    if request is None:
        return f"this site has no round {nonce} for ensemble {ensemble_id[:8]}"
    if request.closed_at is not None:
        return "the round is closed"
    peer = Peer.objects.filter(did=did).first()
    if peer is None:
        return "this site was not asked"
    if did not in request.asked and (why := unentitled(request, peer)):
        return why
    if request.bids.filter(node__site=did).exists():
        return "it has bid in this round already"
    round_answered(request, peer, document)
    return ""


def job_reported(did: str, report: JobState, now: datetime) -> str:
    """Store a report; return why its job is no longer wanted, empty if it still is."""
    ensemble = f"ensemble {report.ensemble_id[:8]}"
    with transaction.atomic():
        rows = Deployment.objects.select_for_update(no_key=True).filter(
            pk=report.ensemble_id, delete_wanted=False
        )
        deployment = rows.first()
        if deployment is None:
            return f"{ensemble} no longer exists here"
        part = deployment.parts.filter(site=did, epoch=report.epoch).first()
        if part is None:
            return f"round {report.epoch} of {ensemble} was not given to this site"
        if part.whole and part.state == Part.State.WANTED:
            return ""  # the answer to the commit is under way and says more
        unreached = bool(part.tries)  # taking the report forgets the tries
        report_take(part, report, now)
        if deployment.unreconciled:
            enqueue_on_commit(ADVANCE, deployment.pk, queue="orchestrator")
        if part.state not in (Part.State.REVERTING, Part.State.ENDED, Part.State.REFUSED):
            ensemble_grant(did, deployment.pk)
        elif report.status not in states.TERMINAL:
            # The part that is under way says which instances are retired, and only those finish their answers.
            told_soon = part.state == Part.State.REVERTING and part.behind and not (part.whole or unreached)
            return "" if told_soon else f"round {report.epoch} of {ensemble} is over"
        elif part.state == Part.State.REVERTING:
            part_wake(part)  # only the answer to this site's message ends the part
    return ""
