"""Guest hours: a node's owners get it back at the times that they have set.

The work of others gets notice on its timeline. At the end of the hours it is asked to stop, with its stop signal and
its grace period, in which it can save. Then its ensemble nodes are placed again: elsewhere, or here when the hours
begin again. A job of another site ends as if its lease were over, so that site places it again.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from datetime import datetime
from typing import Any

from django.db import transaction

from deployments.allocation.services.recovery import STOP
from deployments.models import Allocation, Deployment, Job
from deployments.placement.services.negotiation import allocations_delete
from deployments.remote.services.ended_jobs import job_end
from deployments.rules import states
from deployments.selectors import in_phase
from deployments.services.timeline import announce, record
from node.capability.rules.preferences import GUEST_HOURS, closes_at
from node.models import Node
from node.wake import node_queue, wake

Status = Allocation.Status
NOTICE = "guest_hours"


def guests_leave(node: Node, now: datetime) -> int:
    """Give notice to the guests on a node, or ask them to stop; return how many deployments were asked."""
    setting = node.preferences.get(GUEST_HOURS)
    if not setting:
        return 0
    ends_at = closes_at(setting, now)
    if ends_at is None or (ends_at - now).total_seconds() > setting["notice_s"]:
        return 0
    asked = 0
    for deployment in _guests(node, setting):
        if ends_at > now:
            _notice(deployment, node, ends_at)
        else:
            asked += _ask_to_stop(deployment, node, now)
    return asked


def _guests(node: Node, setting: Mapping[str, Any]) -> Iterable[Deployment]:
    here = Allocation.objects.filter(node=node, moves=False, stop_wanted=False)
    here = here.exclude(status__in=states.ALLOCATION_TERMINAL)
    rows = Deployment.objects.filter(
        in_phase(states.RUNNING), pk__in=here.values("deployment"), stop_wanted=False
    )
    return rows.exclude(owner__did__in=setting["own"]).select_related("owner")


def _notice(deployment: Deployment, node: Node, ends_at: datetime) -> None:
    """Note once on the timeline when the deployment has to leave."""
    until = ends_at.isoformat()
    if deployment.events.filter(kind="notice", data__until=until, data__node=node.name).exists():
        return
    text = f"{node.name} is for its owners from {ends_at:%a %H:%M %Z}: save until then; it goes on elsewhere or later"
    record(deployment, "notice", text, until=until, node=node.name)
    announce(deployment)


def _ask_to_stop(deployment: Deployment, node: Node, now: datetime) -> int:
    why = f"{node.name} is for its owners now"
    if deployment.site:
        Job.objects.filter(pk=deployment.pk).update(lapsed=True)
        job_end(deployment, why, failed=True)
        return 1
    with transaction.atomic():
        locked = Deployment.objects.select_for_update(no_key=True).get(pk=deployment.pk)
        if locked.stop_wanted or locked.phase != states.RUNNING:
            return 0
        rows = locked.allocations.filter(node=node).exclude(status__in=states.ALLOCATION_TERMINAL)
        names = sorted(set(rows.values_list("ensemble_node", flat=True)))
        keys = list(rows.values_list("pk", flat=True))
        rows.update(stop_wanted=True, moves=True, restart_why="")
        record(locked, "recovery", f"{why}: {', '.join(names)} stops, and goes on elsewhere or later")
        for key in keys:
            wake(STOP, key, queue=node_queue(node.pk))
        announce(locked, [node.pk])
    return 1


def moved_out(deployment: Deployment) -> list[str]:
    """Delete the allocations that have left their node, and return their ensemble nodes, which need a new place."""
    # Nearly no deployment has any, and the query that locks its row says so.
    if not getattr(deployment, "moving", True):
        return []
    names = set(deployment.allocations.filter(moves=True).values_list("ensemble_node", flat=True))
    of_these = deployment.allocations.filter(ensemble_node__in=names)
    names -= set(
        of_these.exclude(status__in=states.ALLOCATION_TERMINAL).values_list("ensemble_node", flat=True)
    )
    # An allocation that completed before it had to stop is done.
    left = of_these.filter(moves=True).exclude(status=Status.COMPLETED)
    names &= set(left.values_list("ensemble_node", flat=True))
    if names:
        allocations_delete(deployment, sorted(names))
    return sorted(names)
