"""Queries for the periodic sweeps, which advance deployments after a lost message or a timeout."""

from datetime import datetime, timedelta

from django.db.models import Case, Exists, F, OuterRef, Q, QuerySet, When

from capabilities.config.numbers import NUMBERS
from capabilities.selectors import get_site_context
from deployments.models import Allocation, Deployment, Job, Part
from deployments.remote.rules.leases import LOST_TIMEOUT
from deployments.remote.rules.offline import find_pause_reason
from deployments.remote.services.jobs import list_leased_instances
from deployments.rules import states
from deployments.rules.states import Desired, PartState
from deployments.selectors import build_queued_filter
from node.models import Node

Status = Allocation.Status


def list_advanceable_deployments(node: Node, now: datetime) -> list[str]:
    """Return the node's deployments that may be able to advance, except those that run or start normally."""
    instances = Allocation.objects.filter(deployment=OuterRef("pk"))
    alive = instances.exclude(status__in=states.ALLOCATION_TERMINAL)
    unfinished = Deployment.objects.filter(orchestrator=node, status__in=states.UNFINISHED)
    steady = (
        Q(desired=Desired.RUN, unreconciled=False, waits_for_machine=None)
        & Exists(alive)
        & ~Exists(alive.filter(spare=True))
    )
    waiting = unfinished.exclude(steady & Q(status=states.RUNNING))
    if not NUMBERS.restore_provisioning_s:
        # If all instances are starting locally, the engine has nothing to do before the deadline.
        not_starting = instances.filter(~Q(status=Status.PENDING, node__site="") | Q(execution_id=""))
        starting = Q(status=states.PROVISIONING, running_at=None, deadline_at__gt=now)
        waiting = waiting.exclude(steady & starting & ~Exists(not_starting))
    # Queued deployments are left out too: `queue.select_next_in_queue` returns them when it is their turn.
    waiting = waiting.exclude(build_queued_filter() & Q(queue_until__gt=now))
    waiting = waiting.exclude(awaits=True, desired=Desired.RUN)
    return list(waiting.order_by("created_at").values_list("pk", flat=True))


def list_silent_site_deployments(now: datetime) -> list[str]:
    """Return the deployments that wait to be placed again, or have a part on a site that may be lost."""
    silent = Part.objects.filter(heard_at__lt=now - LOST_TIMEOUT - F("slack")).exclude(state=PartState.ENDED)
    rows = Deployment.objects.filter(site="", status__in=states.UNFINISHED)
    return _list_ids_oldest_first(
        rows.filter(Q(status=states.UPDATING) | Q(pk__in=silent.values("deployment")))
    )


def list_lost_node_deployments(now: datetime) -> list[str]:
    """Return the deployments with instances on nodes that have been lost for longer than their lease."""
    nodes = list(Node.objects.filter(lost_at__lt=now - timedelta(seconds=NUMBERS.part_lost_s)))
    if not nodes:
        return []
    rows = Allocation.objects.filter(node__in=nodes).exclude(status__in=states.ALLOCATION_TERMINAL)
    return _list_ids_oldest_first(Deployment.objects.filter(pk__in=rows.values("deployment")))


def list_expired_jobs(now: datetime) -> list[str]:
    """Return the jobs whose lease or commit has expired, or whose orchestrator may have been silent for too long."""
    held = Allocation.objects.filter(deployment=OuterRef("pk"), desired=Desired.HOLD, status=Status.PENDING)
    expired = Case(When(Exists(held), committed_until__lt=now, then=True), default=False)
    rows = Job.objects.filter(deployment__status__in=states.UNFINISHED, deployment__desired=Desired.RUN)
    annotated = rows.annotate(leased=Exists(list_leased_instances(OuterRef("pk"))), commit_over=expired)
    jobs = list(annotated.only("site", "confirmed_at", "lease_s", "offline_limit_s", "budget_s"))
    ended = get_site_context().parted if jobs else ()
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


def _list_ids_oldest_first(rows: QuerySet[Deployment]) -> list[str]:
    return list(rows.order_by("created_at").values_list("pk", flat=True))
