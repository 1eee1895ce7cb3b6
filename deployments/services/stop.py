"""Requests to stop a deployment: by a person, or because its maximum running time is over."""

from __future__ import annotations

from datetime import datetime, timedelta

from django.db.models import QuerySet

from deployments.ensemble.model import Ensemble
from deployments.models import Allocation, Deployment
from deployments.queue.rules.demand import LASTS
from deployments.rules import states
from deployments.selectors import in_phase
from deployments.services.timeline import announce, record
from node.models import Node
from node.wake import wake

ADVANCE = "workers.tasks.orchestrate.advance"


def stop_ask(deployment: Deployment, text: str, *, actor: str = "") -> int:
    """Request a shutdown and note it on the timeline; a repeated request only wakes the worker.

    Return 1 for the first request, 0 for others.
    """
    asked = Deployment.objects.filter(pk=deployment.pk, stop_wanted=False).update(stop_wanted=True)
    if asked:
        record(deployment, "shutdown", text, actor=actor)
        announce(deployment)
    wake(ADVANCE, deployment.pk, queue="orchestrator")
    return asked


def overdue_stop(node: Node, now: datetime) -> int:
    """Stop the deployments that have run for longer than their `max_runtime`; return their number.

    A deployment with only tasks then counts as failed, because its tasks did not complete.
    """
    asked = 0
    for row in _running(node).filter(ensemble__V1__max_runtime__gt=0):
        limit_s = Ensemble.from_document(row.ensemble).max_runtime_s
        if row.running_at is None or not limit_s or now < row.running_at + timedelta(seconds=limit_s):
            continue
        text = f"it has run for {limit_s:g} s, its max_runtime"
        if row.only_tasks:
            Deployment.objects.filter(pk=row.pk, stop_wanted=False).update(fail_wanted=True, reason=text)
        asked += stop_ask(row, text)
    return asked + _outlasting_stop(node, now)


def _outlasting_stop(node: Node, now: datetime) -> int:
    """Stop the jobs that run for longer than their site announced, and so passed the queue; return their number.

    Their orchestrator ends them at their `max_runtime`. That counts from when all parts run, at the latest from the
    deadline.
    """
    asked = 0
    for row in _running(node).filter(demand__lasts_s__gt=0).exclude(site=""):
        limit_s = row.demand[LASTS]
        if now < max(row.running_at or now, row.deadline_at) + timedelta(seconds=limit_s):
            continue
        text = f"it has run for longer than the {limit_s:g} s that its site announced"
        Deployment.objects.filter(pk=row.pk, stop_wanted=False).update(fail_wanted=True, reason=text)
        asked += stop_ask(row, text)
    return asked


def overdue_allocations(node: Node, now: datetime) -> list[tuple[str, str, str]]:
    """Return the attempts on the node that have reached their `max_runtime`: executor, execution id and reason."""
    found = []
    limited = Allocation.objects.filter(
        node=node, status=Allocation.Status.RUNNING, stop_wanted=False, spec__max_runtime__gt=0
    ).values_list("executor", "execution_id", "spec__max_runtime", "started_at")
    for executor, execution_id, limit_ns, started_at in limited:
        limit_s = int(limit_ns) / 1e9
        if started_at is not None and now >= started_at + timedelta(seconds=limit_s):
            found.append((executor, execution_id, f"it has run for {limit_s:g} s, its max_runtime"))
    return found


def _running(node: Node) -> QuerySet[Deployment]:
    rows = Deployment.objects.filter(in_phase(states.RUNNING), orchestrator=node, stop_wanted=False)
    return rows.exclude(running_at=None)
