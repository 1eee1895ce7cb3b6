"""Reads the pauses of lending, and finds the guests that they keep away or evict."""

import math
from collections.abc import Iterable, Iterator
from datetime import datetime
from uuid import UUID

from django.db.models import Q, QuerySet

from capabilities.models import Identity
from capabilities.rules.refusal import Reason
from capabilities.services import is_root
from deployments.models import Allocation, Deployment, LendingPause
from deployments.rules.reasons import LENDING
from deployments.rules.states import ALLOCATION_TERMINAL
from node.machines.rules.gpu_state import make_gpu_key
from node.models import Node
from node.profile.rules.preferences import get_guest_grace_s


def list_pauses(now: datetime) -> list[LendingPause]:
    """Return the pauses that hold now. Those of whole machines come first, and of those the evicting ones."""
    return list(
        LendingPause.objects.filter(Q(until=None) | Q(until__gt=now)).order_by("gpu", "-evicts", "pk")
    )


def must_give_way(owner: Identity) -> bool:
    """Say whether the work of an owner gives way to the machine's owner: that of every guest who is no root here."""
    return owner.is_guest and not is_root(owner)


def list_pauses_for_owner(owner: Identity, now: datetime) -> list[LendingPause]:
    """Return the pauses that concern the work of this owner."""
    pauses = list_pauses(now) if owner.is_guest else []
    return pauses if pauses and must_give_way(owner) else []


def find_refusal_reason(
    pauses: Iterable[LendingPause], node: Node, now: datetime, *, needs_gpu: bool
) -> Reason | None:
    """Return why a node takes no new work. A bid names no card, so one that is in use closes them all."""
    for pause in pauses:
        if pause.covers(node.pk) and (needs_gpu or not pause.gpu):
            return Reason(
                LENDING, pause.describe(node.name, now), hint="wait in the queue, or ask the machine's owner"
            )
    return None


def find_evictions(
    instances: QuerySet[Allocation], now: datetime
) -> Iterator[tuple[Allocation, LendingPause]]:
    """Yield those of the instances that have to leave their machines, each with the pause that demands it."""
    pauses = [pause for pause in list_pauses(now) if pause.evicts]
    if not pauses:
        return
    guests = instances.filter(node__site="", owner__kind__in=Identity.GUEST_KINDS).exclude(
        status__in=ALLOCATION_TERMINAL
    )
    for instance in guests.select_related("owner").defer("spec"):
        cards = {"", *map(make_gpu_key, instance.resources.gpus)}
        pause = next(
            (pause for pause in pauses if pause.covers(instance.node_id) and pause.gpu in cards), None
        )
        if pause is not None and must_give_way(instance.owner):
            yield instance, pause


def find_evicting_pauses(deployment: Deployment, now: datetime) -> dict[UUID, LendingPause]:
    """Return the pause for each node that a deployment has to leave. All its instances there leave together."""
    return {instance.node_id: pause for instance, pause in find_evictions(deployment.instances.all(), now)}


def find_guest_grace_s(instance: Allocation) -> float:
    """Return the most seconds that an instance may keep the machine's owner waiting."""
    return get_guest_grace_s(instance.node.preferences) if must_give_way(instance.owner) else math.inf


def find_eviction_grace_s(instance: Allocation, now: datetime) -> float:
    """Return the most seconds that the machine's owner leaves an instance for its stop."""
    if any(
        pause.evicts and pause.covers(instance.node_id)
        for pause in list_pauses_for_owner(instance.owner, now)
    ):
        return get_guest_grace_s(instance.node.preferences)
    return math.inf
