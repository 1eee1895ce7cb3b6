"""A provider resumes an evicted job by itself, because the job's site may be off when the machine is free again."""

from datetime import datetime

from django.db import transaction
from django.db.models import QuerySet

from capabilities.rules.refusal import Refusal
from capabilities.rules.statements import PlainText
from deployments.engine import admission
from deployments.engine.advance import advance_without_bids, lock_deployment
from deployments.models import Allocation
from deployments.models.allocation import AWAITS_RESUME
from deployments.placement.commit import lock_for_commits
from deployments.remote.services.bids import require_would_bid
from deployments.rules.failures import Cause
from deployments.rules.states import ALLOCATION_TERMINAL, UPDATING, Desired
from deployments.services.stop import request_deployment_stop
from deployments.statements.pauses import MachineFreeAgain


def list_jobs_awaiting_resume() -> list[str]:
    """Return the jobs of other sites that have an instance to resume, the oldest first."""
    jobs = (
        _select_awaiting_instances().order_by("deployment__created_at").values_list("deployment", flat=True)
    )
    return list(dict.fromkeys(jobs))


def resume_evicted_job(deployment_id: str, now: datetime) -> None:
    """Start a job's evicted instances again, if this site would bid for them now. Otherwise the next sweep tries."""
    awaiting = _select_awaiting_instances().filter(deployment=deployment_id).select_related("node")
    try:
        # A pause lasts for hours, so check it without the locks, which hold up all other commits.
        for row in awaiting.all():
            require_would_bid(row.owner, row.deployment, [row])
    except Refusal:
        return
    with transaction.atomic():
        if (deployment := lock_deployment(deployment_id)) is None:
            return
        # The engine ends the wait of a job whose offline limit, budget share or contract is over.
        advance_without_bids(deployment)
        if not (rows := list(awaiting.all())):
            return
        lock_for_commits([deployment])
        try:
            with transaction.atomic():
                admission.restart_ended_instances(deployment, rows, MachineFreeAgain(), now)
        except Refusal as refusal:
            if refusal.code == Cause.RESULTS_INCOMPLETE:  # waiting cannot fix that
                request_deployment_stop(deployment, PlainText(refusal.detail), failed=True)
            return
        advance_without_bids(deployment)


def _select_awaiting_instances() -> QuerySet[Allocation]:
    return Allocation.objects.filter(
        AWAITS_RESUME,
        status__in=ALLOCATION_TERMINAL,
        deployment__status=UPDATING,
        deployment__desired=Desired.RUN,
    ).exclude(deployment__site="")
