"""Finds out which instances on this node have got up, and gives them their names before their rows say so."""

from __future__ import annotations

from datetime import datetime, timedelta

from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from deployments.lifecycle.allocation.rules import readiness
from deployments.lifecycle.allocation.services.uptime import (
    list_up_candidates,
    mark_allocations_up,
    record_not_up_reason,
)
from deployments.models import Allocation, Deployment
from deployments.rules import states
from workers.executors.base import ExecutionState, ExecutorError, Networking
from workers.executors.registry import get_executors
from workers.runner.job import InstanceWork
from workers.runner.names import sync_names


def record_ready_instances(job: InstanceWork) -> None:
    """Note which instances of the job's deployment are up on this node. It writes their rows, and has no report."""
    deployment, node, now = job.allocation.deployment, job.allocation.node, timezone.now()
    ready, opening, stuck = [], False, False
    for row in list_up_candidates(node.pk, now).filter(deployment=deployment).defer("spec"):
        try:
            executor = get_executors(node.identity.did).get(row.executor)
            if executor is None or executor.inspect(row.execution_id).state is not ExecutionState.RUNNING:
                job.ended.append(row.execution_id)
            elif port := _find_awaited_port(row, executor, now):
                record_not_up_reason(row, f"waits until it opens {port}")
                opening = True
            else:
                ready.append(row)
        except ExecutorError:
            stuck = True
    # A container is without a network for a moment when it gets its names. Nobody sends it requests before it is up.
    try:
        if ready:
            sync_names(deployment.pk, ready=[row.pk for row in ready])
    except ExecutorError as error:
        for row in (row for row in ready if not row.current):
            record_not_up_reason(row, f"waits for its names: {error.detail}")
        ready, stuck = [row for row in ready if row.current], True
    if ready and mark_allocations_up(deployment.pk, node.pk, now, [row.execution_id for row in ready]):
        # A deployment that runs without trouble has no further step.
        well = Deployment.objects.filter(pk=deployment.pk, status=states.RUNNING, reason="", update=None)
        job.has_news = not well.exists()
    job.pause_s = NUMBERS.sweep_idle_s if stuck and not opening else NUMBERS.allocation_port_look_s


def _find_awaited_port(row: Allocation, executor: Networking, now: datetime) -> str:
    """Return the port that an instance of an update has yet to open, or "". A health check says more than ports."""
    if (
        row.open_before is None
        or row.health
        or (now_open := executor.find_listening_ports(row.execution_id)) is None
    ):
        return ""
    before = Allocation.objects.filter(pk=row.replaces_id or "").exclude(up_at=None).only("ports").first()
    port = readiness.describe_awaited_port(
        now_open,
        public=readiness.list_private_ports(row.bindings),
        exposed=[f"{number}/tcp" for number in row.exposed.split()],
        open_before=row.open_before,
        public_before=readiness.list_private_ports(before.bindings if before else ()),
    )
    long_ago = row.started_at is None or now - row.started_at > timedelta(
        seconds=NUMBERS.allocation_any_port_s
    )
    return "" if port == readiness.ANY_PORT and long_ago else port
