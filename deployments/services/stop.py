"""Requests to stop a deployment: by a person, or because its maximum running time is over."""

from datetime import datetime, timedelta

from django.db import transaction
from django.db.models import QuerySet
from django.utils import timezone

from capabilities.rules.statements import Statement
from capabilities.statement_columns import build_reason_columns
from deployments.models import STOPPING, Allocation, Deployment
from deployments.remote.services.parts import push_desired_to_parts
from deployments.rules.demand import LASTS
from deployments.rules.events import EventKind
from deployments.rules.failures import build_overdue_reason
from deployments.rules.states import Desired
from deployments.selectors import build_launched_filter
from deployments.services.pause_marks import clear_pause_marks
from deployments.services.timeline import broadcast_deployment_change, record_timeline_event
from deployments.statements.requests import AnnouncedRuntimeExceeded, MaxRuntimeReached
from deployments.versions.selectors import load_version_ensemble
from node.models import Node
from node.wake import enqueue_on_commit

ADVANCE_TASK = "workers.tasks.orchestrate.advance"


@transaction.atomic(savepoint=False)
def request_deployment_stop(
    deployment: Deployment, reason: Statement, *, actor: str = "", failed: bool = False
) -> int:
    """Wish the end of a deployment, note that on the timeline, and wake the engine. With `failed`, it ends as Failed.

    It does not start by itself afterwards. Return 1 for the first request, 0 for others.
    """
    # Without the lock, a wake or a sleep could come between the two updates, and undo the stop.
    list(Deployment.objects.select_for_update(no_key=True).filter(pk=deployment.pk).values_list("pk"))
    running = Deployment.objects.filter(pk=deployment.pk, desired=Desired.RUN)
    requested = (
        request_deployment_failure(deployment, reason) if failed else running.update(desired=Desired.STOP)
    )
    if clear_pause_marks([deployment]):
        requested = 1
        # A provider prunes no job that it takes for paused.
        sites = list(deployment.parts.values_list("site", flat=True))
        push_desired_to_parts(deployment, sites, Desired.STOP, timezone.now())
    if requested:
        record_timeline_event(deployment, EventKind.SHUTDOWN, reason, actor=actor)
        broadcast_deployment_change(deployment)
    enqueue_on_commit(ADVANCE_TASK, deployment.pk, queue="orchestrator")
    return requested


def request_deployment_failure(deployment: Deployment, reason: Statement) -> int:
    """Wish that a deployment ends as Failed, unless its end is wanted already. The caller wakes the engine."""
    running = Deployment.objects.filter(pk=deployment.pk, desired=Desired.RUN)
    return running.update(
        desired=Desired.STOP, **build_reason_columns(reason), **build_reason_columns(reason, "failure")
    )


def stop_overdue_deployments(node: Node, now: datetime) -> int:
    """Stop the deployments that have run for longer than their `max_runtime`; return their number.

    A deployment with only tasks then counts as failed, because its tasks did not complete.
    """
    requested = 0
    for row in _select_running_deployments(node).filter(version__ensemble__V1__max_runtime__gt=0):
        ensemble = load_version_ensemble(row.version_id)
        limit_s = ensemble.max_runtime_s
        if row.running_at is None or not limit_s or now < row.running_at + timedelta(seconds=limit_s):
            continue
        overdue, is_single = MaxRuntimeReached(limit_s), len(ensemble.allocations) == 1
        line = build_overdue_reason(row.pk, str(overdue), limit_s, row.parent_series, is_single=is_single)
        with transaction.atomic():
            if request_deployment_stop(row, overdue, failed=row.only_tasks):
                requested += 1
                Deployment.objects.filter(pk=row.pk, failure_code=overdue.code).update(reasons=[line])
    return requested + _stop_overdue_jobs(node, now)


def _stop_overdue_jobs(node: Node, now: datetime) -> int:
    """Stop the jobs that run for longer than their site announced, and so passed the queue; return their number.

    Their orchestrator ends them at their `max_runtime`. That counts from when all parts run, at the latest from the
    deadline.
    """
    requested = 0
    for row in _select_running_deployments(node).filter(demand__lasts_s__gt=0).exclude(site=""):
        limit_s = row.demand[LASTS]
        if now < max(row.running_at or now, row.deadline_at) + timedelta(seconds=limit_s):
            continue
        requested += request_deployment_stop(row, AnnouncedRuntimeExceeded(limit_s), failed=True)
    return requested


def list_overdue_attempts(node: Node, now: datetime) -> list[tuple[str, str, str]]:
    """Return the attempts on the node that have reached their `max_runtime`: executor, execution id and reason."""
    overdue = []
    limited = Allocation.objects.filter(
        ~STOPPING, node=node, status=Allocation.Status.RUNNING, spec__max_runtime__gt=0
    ).values_list("executor", "execution_id", "spec__max_runtime", "started_at")
    for executor, execution_id, limit_ns, started_at in limited:
        limit_s = int(limit_ns) / 1e9
        if started_at is not None and now >= started_at + timedelta(seconds=limit_s):
            overdue.append((executor, execution_id, str(MaxRuntimeReached(limit_s))))
    return overdue


def _select_running_deployments(node: Node) -> QuerySet[Deployment]:
    return Deployment.objects.filter(build_launched_filter(), orchestrator=node, desired=Desired.RUN)
