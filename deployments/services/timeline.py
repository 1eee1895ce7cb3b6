"""The timeline of a deployment, and the changes of its status."""

from __future__ import annotations

import logging
from collections.abc import Iterable
from datetime import datetime
from typing import Any

from django.db.models import QuerySet
from django.utils import timezone

from deployments.models import Allocation, Deployment, DeploymentEvent
from deployments.rules import states
from deployments.rules.outcomes import UNCONFIRMED, outcome_of
from node.logger.rules.context import bind
from node.logger.rules.spans import happened
from node.pages.live import changed
from node.wake import NETWORK, wake

logger = logging.getLogger(__name__)
# The task that reports a job to its orchestrator.
REPORT = "workers.tasks.sites.report"
# The kind of the line that says who started an ended deployment again.
START = "start"


class IllegalArrow(Exception):
    """A change of status that is not allowed, or that came too late because another process changed the row first."""


def record(
    deployment: Deployment,
    kind: str,
    text: str,
    *,
    allocation: Allocation | None = None,
    actor: str = "",
    **data: Any,
) -> None:
    """Add a line to the deployment's timeline."""
    DeploymentEvent.objects.create(
        deployment=deployment, allocation=allocation, kind=kind, text=text, actor=actor, data=data
    )


def notices_of(deployment_id: str) -> QuerySet[DeploymentEvent, Any]:
    """Return the data of the notices on a deployment's timeline, the oldest first."""
    rows = DeploymentEvent.objects.filter(deployment=deployment_id, kind="notice")
    return rows.order_by("pk").values_list("data", flat=True)


def begun_at(deployment: Deployment) -> datetime:
    """Return when the deployment was submitted, or when somebody last started it again after its end."""
    rows = deployment.events.filter(kind=START).order_by("-at", "-id").values_list("at", flat=True)
    return rows.first() or deployment.created_at


def announce(deployment: Deployment, nodes: Iterable[Any] = ()) -> None:
    """Update open pages about the deployment, and report to the orchestrator if it is a job."""
    groups = [f"deployment.{deployment.pk}", f"identity.{deployment.owner_id}"]
    if deployment.team_id is not None:
        groups.append(f"team.{deployment.team_id}")
    if deployment.with_people:
        groups += [f"identity.{pk}" for pk in deployment.sharings.values_list("identity_id", flat=True)]
    groups += [f"node.{pk}" for pk in {deployment.orchestrator_id, *nodes}]
    changed(*groups)
    if deployment.site and deployment.status != states.COMMITTING:  # the answer to the commit reports that
        wake(REPORT, deployment.pk, queue=NETWORK)


def move(
    deployment: Deployment,
    target: str,
    text: str,
    *,
    actor: str = "",
    after: tuple[str, str] | None = None,
    reason: str | None = None,
    reasons: list[dict[str, str]] | None = None,
) -> None:
    """Change the status of a deployment, and add a line with the reason to its timeline.

    `after` has the kind and the text of a line that comes before it.
    Raise `IllegalArrow` if `states.ARROWS` does not allow the change, or if the row has another status by now.
    """
    source = deployment.status
    if not states.legal(source, target):
        raise IllegalArrow(f"{deployment.pk}: no arrow from {source} to {target}")
    now = timezone.now()
    fields: dict[str, Any] = {"status": target, "updated_at": now}
    if target == states.RUNNING and deployment.running_at is None:
        fields["running_at"] = now
    if target in states.TERMINAL:
        fields["completed_at"] = now
        fields["outcome"] = outcome_of(
            target,
            stopped=source == states.SHUTTING_DOWN,
            ran=deployment.running_at is not None,
            unconfirmed=deployment.allocations.filter(reason=UNCONFIRMED).exists(),
        )
    if reason is not None:
        fields["reason"] = reason
    if reasons is not None:
        fields["reasons"] = reasons
    if Deployment.objects.filter(pk=deployment.pk, status=source).update(**fields) != 1:
        raise IllegalArrow(f"{deployment.pk}: no longer {source}")
    for name, value in fields.items():
        setattr(deployment, name, value)
    data: dict[str, Any] = {"from": source, "to": target}
    if reason:
        data["reason"] = reason
    lines = [DeploymentEvent(deployment=deployment, kind=after[0], text=after[1])] if after else []
    lines.append(DeploymentEvent(deployment=deployment, kind="status", text=text, actor=actor, data=data))
    DeploymentEvent.objects.bulk_create(lines)
    with bind(deployment=deployment.pk):
        logger.info("%s: %s -> %s: %s", deployment, source, target, reason or text)
    happened("status", status=target)
    announce(deployment)
