"""Messages that providers send on their own: bids, and reports on jobs."""

from collections.abc import Mapping
from datetime import datetime
from typing import Any

from django.db import transaction

from deployments.bids.services.rounds import record_site_bids
from deployments.bids.services.sampling import explain_unsolicited_bid
from deployments.models import BidRequest, Deployment, Part
from deployments.remote.messages import JobState
from deployments.remote.services.grants import grant_ensemble_access
from deployments.remote.services.parts import wake_part_sender
from deployments.remote.services.received_reports import apply_job_report
from deployments.rules import states
from deployments.services.stop import ADVANCE_TASK
from node.models import Peer
from node.wake import enqueue_on_commit


def receive_site_bids(
    did: str, ensemble_id: str, nonce: int, document: Mapping[str, Any], now: datetime
) -> str:
    """Store the bids of a site for an open round; return why they do not count, empty if they do."""
    request = BidRequest.objects.filter(deployment_id=ensemble_id, round=nonce).first()
    if request is None:
        return f"this site has no round {nonce} for ensemble {ensemble_id[:8]}"
    if request.closed_at is not None:
        return "the round is closed"
    peer = Peer.objects.filter(did=did).first()
    if peer is None:
        return "this site was not asked"
    if did not in request.asked and (reason := explain_unsolicited_bid(request, peer)):
        return reason
    if request.bids.filter(node__site=did).exists():
        return "it has bid in this round already"
    record_site_bids(request, peer, document)
    return ""


def receive_job_report(did: str, report: JobState, now: datetime) -> str:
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
        unreached = bool(part.tries)  # taking the report forgets the tries
        apply_job_report(part, report, now)
        if deployment.unreconciled:
            enqueue_on_commit(ADVANCE_TASK, deployment.pk, queue="orchestrator")
        if part.state not in (Part.State.REVERTING, Part.State.ENDED):
            grant_ensemble_access(did, deployment.pk)
        elif report.status not in states.TERMINAL:
            # The part that is under way says which instances are retired, and only those finish their answers.
            update_pending = part.state == Part.State.REVERTING and part.behind and not unreached
            return "" if update_pending else f"round {report.epoch} of {ensemble} is over"
        elif part.state == Part.State.REVERTING:
            wake_part_sender(part)  # only the answer to this site's message ends the part
    return ""
