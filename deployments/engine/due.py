"""Finds the deployments that may have a step to take, for the sweeps: after a lost wake-up, or as time passes."""

from __future__ import annotations

from datetime import datetime, timedelta

from django.db.models import Case, Exists, F, OuterRef, Q, QuerySet, When

from capabilities.config.numbers import NUMBERS
from capabilities.selectors import get_site_context
from deployments.models import Allocation, Deployment, Job, Part
from deployments.remote.rules.leases import SILENT
from deployments.remote.rules.offline import find_pause_reason
from deployments.remote.services.jobs import leased_in
from deployments.rules import states
from deployments.rules.states import Desired, PartState
from deployments.selectors import in_queue
from node.models import Node

Status = Allocation.Status


def under_way(node: Node, now: datetime) -> list[str]:
    """Return the node's deployments that may be able to advance, without those that simply run or start."""
    own = Allocation.objects.filter(deployment=OuterRef("pk"))
    alive = own.exclude(status__in=states.ALLOCATION_TERMINAL)
    unfinished = Deployment.objects.filter(orchestrator=node, status__in=states.UNFINISHED)
    calm = (
        Q(desired=Desired.RUN, unreconciled=False, waits_for_machine=None)
        & Exists(alive)
        & ~Exists(alive.filter(spare=True))
    )
    waiting = unfinished.exclude(calm & Q(status=states.RUNNING))
    if not NUMBERS.restore_provisioning_s:
        # While all instances only have to start, there is no other step before the deadline.
        other = own.filter(~Q(status=Status.PENDING, node__site="") | Q(execution_id=""))
        starting = Q(status=states.PROVISIONING, running_at=None, deadline_at__gt=now)
        waiting = waiting.exclude(calm & starting & ~Exists(other))
    # Queued deployments are left out too: `queue.next_ones` returns them when it is their turn.
    waiting = waiting.exclude(in_queue() & Q(queue_until__gt=now))
    waiting = waiting.exclude(awaits=True, desired=Desired.RUN)
    return list(waiting.order_by("created_at").values_list("pk", flat=True))


def with_silent_sites(now: datetime) -> list[str]:
    """Return the deployments that wait for another place, or have a part on a site that may be lost."""
    silent = Part.objects.filter(heard_at__lt=now - SILENT - F("slack")).exclude(state=PartState.ENDED)
    rows = Deployment.objects.filter(site="", status__in=states.UNFINISHED)
    return _keys(rows.filter(Q(status=states.UPDATING) | Q(pk__in=silent.values("deployment"))))


def on_lost_nodes(now: datetime) -> list[str]:
    """Return the deployments with instances on nodes that have been lost for longer than their lease."""
    nodes = list(Node.objects.filter(lost_at__lt=now - timedelta(seconds=NUMBERS.part_lost_s)))
    rows = Allocation.objects.filter(node__in=nodes).exclude(status__in=states.ALLOCATION_TERMINAL)
    return _keys(Deployment.objects.filter(pk__in=rows.values("deployment"))) if nodes else []


def jobs_left_alone(now: datetime) -> list[str]:
    """Return the jobs whose lease or commit is over, or whose orchestrator may have been silent for too long."""
    held = Allocation.objects.filter(deployment=OuterRef("pk"), desired=Desired.HOLD, status=Status.PENDING)
    expired = Case(When(Exists(held), committed_until__lt=now, then=True), default=False)
    rows = Job.objects.filter(deployment__status__in=states.UNFINISHED, deployment__desired=Desired.RUN)
    annotated = rows.annotate(leased=Exists(leased_in(OuterRef("pk"))), commit_over=expired)
    jobs = list(annotated.only("site", "confirmed_at", "lease_s", "offline_limit_s", "budget_s"))
    ended = get_site_context().ended if jobs else ()
    due = []
    for job in jobs:
        silent_s = (now - job.confirmed_at).total_seconds()
        if (
            job.commit_over
            or job.site in ended
            or find_pause_reason(silent_s, job.offline_limit_s, job.budget_s)
            or (job.leased and 0 < job.lease_s < silent_s)
        ):
            due.append(job.pk)
    return due


def _keys(rows: QuerySet[Deployment]) -> list[str]:
    return list(rows.order_by("created_at").values_list("pk", flat=True))
