"""The deadlines that follow progress, and the time limits after a restart of this site's worker.

The limit after a restart counts from the event that the worker writes when it starts, so all processes agree on it.

At that limit, a Committing or Provisioning deployment is released, and starts a new bidding round within its old
deadline. Tasks that have completed then run again.

A changed text of work in a start is an *advance*, and renews the deadline. So a new step of a start only has to call
`request.progress` with a text that changes while the step advances, and stays the same while it does not.
"""

from datetime import datetime, timedelta
from typing import Any

from django.db.models import QuerySet

from capabilities.config.numbers import NUMBERS
from capabilities.rules.statements import Statement
from deployments.models import Allocation, Deployment
from deployments.rules import states
from deployments.rules.progress import Progress, parse_progress_kind
from deployments.statements.steps import StalledAfterRestart
from node.machines.services.hardware import WORKER_STARTED
from node.machines.services.ledger import clear_reservation_expiry
from node.models import NodeEvent


def record_start_progress(row: Allocation, progress: Progress, now: datetime) -> None:
    """Give a deployment more time if the start of an instance has advanced. The caller holds the deployment's lock.

    `row` still has the report before `progress`, and may be on this site or on another.
    """
    earlier = Progress(row.progress, parse_progress_kind(row.progress_kind))
    if row.status != states.AllocationStatus.PENDING or not progress.has_advanced_from(earlier):
        return
    if not row.node.site:
        # The instances that wait for this one need their capacity for as long.
        starting = row.deployment.instances.filter(status=row.status, desired=states.Desired.RUN)
        clear_reservation_expiry(starting.values_list("pk", flat=True))
    if not row.early_ends:  # a service in a crash loop repeats the same steps forever
        renew_deadlines(row.deployment, now)


def renew_deadlines(deployment: Deployment, now: datetime) -> None:
    """Let the time of a launch or an update begin again. The caller holds the deployment's lock."""
    deadline_at = now + timedelta(seconds=deployment.patience_s)
    if deployment.running_at is None and deployment.deadline_at < deadline_at:
        deployment.deadline_at = deadline_at
        Deployment.objects.filter(pk=deployment.pk).update(deadline_at=deadline_at)
    if deployment.update_id:
        deployment.updates.filter(pk=deployment.update_id).update(changed_at=now)


def list_worker_restarts(node: Any, since: Any, limit_s: float, now: datetime) -> QuerySet[NodeEvent]:
    """Return the starts of the node's worker after `since` and at least `limit_s` seconds ago; none if `limit_s` is 0.

    `node` and `since` are values, or references to an outer query's fields.
    """
    if not limit_s:
        return NodeEvent.objects.none()
    until = now - timedelta(seconds=limit_s)
    return NodeEvent.objects.filter(node=node, kind=WORKER_STARTED, at__gt=since, at__lte=until)


def explain_stall_after_restart(deployment: Deployment, now: datetime) -> Statement | None:
    """Return why the deployment has to be placed again: it has not advanced since a restart. Otherwise return None.

    A deployment that all sites have accepted continues.
    """
    limits: dict[str, float] = {
        states.COMMITTING: NUMBERS.restore_committing_s,
        states.PROVISIONING: NUMBERS.restore_provisioning_s,
    }
    limit_s = 0.0 if deployment.launched else limits.get(deployment.status, 0.0)
    if deployment.site or not limit_s or deployment.updated_at > now - timedelta(seconds=limit_s):
        return None
    if not list_worker_restarts(deployment.orchestrator_id, deployment.updated_at, limit_s, now).exists():
        return None
    parts = deployment.parts.filter(epoch=deployment.attempt)
    if (
        deployment.status == states.COMMITTING
        and not parts.exclude(state=states.PartState.ALLOCATED).exists()
    ):
        return None
    return StalledAfterRestart(states.Status(deployment.status), limit_s)
