"""The notice with which a machine's owners take it back: at the end of guest hours or of a contract, or by a drain.

The notice is a fact of each instance, so it reaches the orchestrator on any site. That moves the work away
(`deployments.engine.rules.updates`). What is still there at the end is retired (`retirement.retire_evicted`).
"""

from dataclasses import dataclass
from datetime import datetime

from django.db import transaction
from django.db.models import Exists, OuterRef, Q

from capabilities.rules.statements import Statement
from deployments.ensemble.model import AllocationType
from deployments.lending.pauses import find_evictions
from deployments.models import Allocation, Contract, Deployment
from deployments.rules import states
from deployments.rules.events import EventKind, News
from deployments.services.timeline import broadcast_deployment_change, record_timeline_event
from deployments.statements.availability import (
    ContractEnding,
    EvictionAnnounced,
    GuestHoursEnding,
    MachineDraining,
)
from node.models import Node
from node.profile.rules.preferences import GUEST_HOURS, find_next_closing


@dataclass(frozen=True, slots=True)
class EvictionNotice:
    """Which instances have to leave a node, why, and until when; without a time they may stay until they have moved."""

    whom: Q
    cause: Statement
    ends_at: datetime | None


def _list_active_notices(node: Node, now: datetime) -> list[EvictionNotice]:
    """Return the notices that hold now, the earliest end first."""
    notices = []
    if node.drain_moves_services:
        whom = Q() if node.drain_deadline else Q(type=AllocationType.SERVICE)
        notices.append(
            EvictionNotice(whom, MachineDraining(node.name, node.drain_deadline), node.drain_deadline)
        )
    setting = node.preferences.get(GUEST_HOURS)
    ends_at = find_next_closing(setting, now) if setting else None
    if ends_at is not None and (ends_at - now).total_seconds() <= setting["notice_s"]:
        closing = GuestHoursEnding(node.name)
        if ends_at > now:
            closing = GuestHoursEnding(node.name, ends_at, ends_at.tzname() or "")
        notices.append(EvictionNotice(~Q(owner__did__in=setting["own"]), closing, ends_at))
    live = Allocation.objects.filter(contract=OuterRef("pk"), node=node).exclude(
        status__in=states.ALLOCATION_TERMINAL
    )
    for contract in Contract.objects.filter(Exists(live), leave_at__lte=now).defer("document"):
        ending = ContractEnding(str(contract), contract.ends_at)
        notices.append(EvictionNotice(Q(contract=contract), ending, contract.ends_at))
    return sorted(notices, key=lambda notice: (notice.ends_at is None, notice.ends_at))


def sync_eviction_notices(node: Node, now: datetime) -> set[str]:
    """Give notice to the instances on a node, or withdraw it. Return the deployments that have a step to take."""
    on_node = Allocation.objects.filter(node=node, desired__in=states.WANTED)
    on_node = on_node.exclude(status__in=states.ALLOCATION_TERMINAL)
    by_instance: dict[str, EvictionNotice] = {}
    for notice in reversed(_list_active_notices(node, now)):
        by_instance |= dict.fromkeys(on_node.filter(notice.whom).values_list("pk", flat=True), notice)
    due = {instance.deployment_id for instance, _ in find_evictions(on_node, now)}  # a pause gives no notice
    notifiable = Allocation.objects.filter(node=node, desired__in=(*states.WANTED, states.Desired.STOP))
    for key, deployment_id, stored_text in (
        on_node if by_instance else notifiable.exclude(leave_reason="")
    ).values_list("pk", "deployment", "leave_reason"):
        if active_notice := by_instance.get(key):
            due.add(deployment_id)
        if stored_text != (str(active_notice.cause) if active_notice else ""):
            _store_notice(deployment_id, key, node, active_notice, now)
    return due


def _store_notice(
    deployment_id: str, key: str, node: Node, notice: EvictionNotice | None, now: datetime
) -> None:
    with transaction.atomic():
        deployment = Deployment.objects.select_for_update(no_key=True).filter(pk=deployment_id).first()
        if deployment is None:
            return
        Allocation.objects.filter(pk=key).update(leave_reason=str(notice.cause) if notice else "")
        if notice and notice.ends_at and notice.ends_at > now:
            until = notice.ends_at.isoformat()
            if not deployment.events.filter(
                kind=EventKind.NOTICE, data__until=until, data__node=node.name
            ).exists():
                event = EvictionAnnounced(node.name, notice.cause)
                record_timeline_event(
                    deployment, EventKind.NOTICE, event, news=News.EVICTED, until=until, node=node.name
                )
        broadcast_deployment_change(deployment)
