"""Guest hours: a node's owners get it back at the times that they have set.

The work of others gets notice on its timeline. At the end of the hours the engine retires it
(`deployments.engine.rules.retiring.evicted`).
"""

from __future__ import annotations

from datetime import datetime

from deployments.models import Allocation, Deployment
from deployments.rules import states
from deployments.rules.events import EventKind
from deployments.services.timeline import announce, record
from node.capability.rules.preferences import GUEST_HOURS, closes_at
from node.models import Node


def guests_due(node: Node, now: datetime) -> list[str]:
    """Give notice to the guests on a node; return their deployments once they have to leave."""
    setting = node.preferences.get(GUEST_HOURS)
    ends_at = closes_at(setting, now) if setting else None
    if ends_at is None or (ends_at - now).total_seconds() > setting["notice_s"]:
        return []
    here = Allocation.objects.filter(node=node, desired__in=states.WANTED).exclude(
        status__in=states.ALLOCATION_TERMINAL
    )
    guests = Deployment.objects.filter(pk__in=here.values("deployment")).exclude(
        owner__did__in=setting["own"]
    )
    if ends_at <= now:
        return list(guests.values_list("pk", flat=True))
    for deployment in guests:
        _notice(deployment, node, ends_at)
    return []


def _notice(deployment: Deployment, node: Node, ends_at: datetime) -> None:
    """Note once on the timeline when the deployment has to leave."""
    until = ends_at.isoformat()
    if deployment.events.filter(kind=EventKind.NOTICE, data__until=until, data__node=node.name).exists():
        return
    text = f"{node.name} is for its owners from {ends_at:%a %H:%M %Z}: save until then; it goes on elsewhere or later"
    record(deployment, EventKind.NOTICE, text, until=until, node=node.name)
    announce(deployment)
