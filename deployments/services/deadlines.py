"""The time limits after a restart of this site's worker.

The limit after a restart counts from the event that the worker writes when it starts, so all processes agree on it.
"""

from __future__ import annotations

from datetime import datetime, timedelta
from typing import Any

from django.db.models import QuerySet

from capabilities.config.numbers import NUMBERS
from capabilities.rules.statements import Statement
from deployments.models import Deployment
from deployments.rules import states
from deployments.statements.launch import StalledAfterRestart
from node.machine.services.hardware import WORKER_STARTED
from node.models import NodeEvent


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
