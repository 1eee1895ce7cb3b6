"""Reads from the database what the sweeps have to look after.

Beat asks at each look, so nobody has to tell it of a new row. A condition may be wider than its sweep's own query, but
never narrower.
"""

import functools
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from datetime import timedelta
from typing import Any, Final
from uuid import UUID

from django.db.models import Exists, OuterRef, Q, QuerySet
from django.db.models.functions import Now
from django.utils import timezone

from capabilities.anchor.rules.agreements import AnchorScope
from capabilities.models import Anchor, AuditEntry
from deployments.models import (
    Allocation,
    Array,
    DatasetVersion,
    Deployment,
    DeploymentEvent,
    HookCall,
    Job,
    Part,
    Router,
    Schedule,
    ScheduleRun,
    Transfer,
)
from deployments.remote.services.parts import SETTLED
from deployments.rules import states
from node.firewall.rules.standing import State as FirewallState
from node.hosts.selectors import get_leader_node
from node.models import Delivery, Node, Notice, Outgoing
from node.profile.rules.preferences import INTERRUPTIBLE
from node.workers.selectors import NODE_LOST_TIMEOUT
from workers.runtime.schedule import Subject

# A deployment counts for so long after its last event. It may have begun and ended between two looks.
AFTERMATH: Final = timedelta(seconds=15)
LIVE_STATUSES: Final = frozenset(states.AllocationStatus) - states.ALLOCATION_TERMINAL


@dataclass(frozen=True, slots=True)
class PresentSubjects:
    """The subjects of the whole site, and those of each node whose worker runs, the oldest node first."""

    site: set[Subject] = field(default_factory=set)
    nodes: dict[UUID, set[Subject]] = field(default_factory=dict)


def load_subjects() -> PresentSubjects:
    """Return the subjects that exist now. At rest that takes one query, for any number of nodes."""
    present = PresentSubjects()
    for row in _build_query().all():
        subjects = {subject for subject in Subject if row.get(subject.name)}
        if row["last_seen_at"] and not row["left_at"] and not row["lost_at"]:
            subjects.update(_iter_state_subjects(row))
            present.nodes[row["pk"]] = subjects
        present.site.update(subjects)
    if present.site & {Subject.DEPLOYMENTS, Subject.REMOTE_WORK}:
        present.nodes.get(get_leader_node().pk, set()).add(Subject.ORCHESTRATION)
    return present


def _iter_state_subjects(node: Mapping[str, Any]) -> Iterator[Subject]:
    if timezone.now() - node["last_seen_at"] > NODE_LOST_TIMEOUT / 2:
        yield Subject.SILENT_NODE
    if node["draining_at"] and not node["drained_at"]:
        yield Subject.DRAIN
    if any(state.get("lost_at") for state in (node["executors"] or {}).values()):
        yield Subject.LOST_EXECUTOR
    if node["firewall"].get("state") not in (FirewallState.HOLDS, FirewallState.OFF):
        yield Subject.UNPROVED_FIREWALL
    if node["preferences"].get(INTERRUPTIBLE):
        yield Subject.INTERRUPTIBLE_OFFER


@functools.cache
def _build_query() -> QuerySet[Node, dict[str, Any]]:
    """Return a row for each node, with a column for each subject that is a row in another table."""
    settled_version = Q(state=DatasetVersion.State.READY) | Q(state=DatasetVersion.State.FAILED, digest="")
    conditions = {
        Subject.DEPLOYMENTS: (
            Exists(Deployment.objects.filter(status__in=states.UNFINISHED))
            | Exists(DeploymentEvent.objects.filter(at__gt=Now() - AFTERMATH))
        ),
        Subject.REMOTE_WORK: Exists(Part.objects.exclude(SETTLED)) | Exists(Job.objects.filter(over=False)),
        Subject.ARRAYS: Exists(Array.objects.filter(state=states.ArrayState.RUNNING)),
        Subject.SCHEDULES: (
            Exists(Schedule.objects.filter(paused=False))
            | Exists(ScheduleRun.objects.filter(state=states.RunState.WAITING))
        ),
        Subject.HOOK_CALLS: Exists(HookCall.objects.filter(due_at__isnull=False)),
        Subject.TRANSFERS: (
            Exists(Transfer.objects.filter(Q(state__in=states.TRANSFER_OPEN) | ~Q(deployment_key="")))
            | Exists(DatasetVersion.objects.exclude(settled_version))
        ),
        Subject.UNSEALED_AUDIT: Exists(AuditEntry.objects.filter(seal=None)),
        Subject.NEWS: Exists(DeploymentEvent.objects.filter(untold=True)),
        Subject.NOTICES: (
            Exists(Notice.objects.filter(routed=False))
            | Exists(Delivery.objects.filter(state=Delivery.State.WAITING))
        ),
        Subject.OUTGOING: Exists(Outgoing.objects.filter(state=Outgoing.State.WAITING)),
        Subject.SHARED_POOL: Exists(Anchor.objects.filter(scope=AnchorScope.POOL)),
        Subject.ALLOCATIONS: Exists(Allocation.objects.filter(node=OuterRef("pk"), status__in=LIVE_STATUSES)),
        Subject.ROUTERS: Exists(Router.objects.filter(node=OuterRef("pk"))),
    }
    times = ("last_seen_at", "left_at", "lost_at", "draining_at", "drained_at")
    columns = {subject.name: condition for subject, condition in conditions.items()}
    rows: QuerySet[Node, dict[str, Any]] = Node.objects.order_by("created_at", "pk").values(
        "pk", "executors", "firewall", "preferences", *times, **columns
    )
    return rows
