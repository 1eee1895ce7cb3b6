"""The time in which this site was stopped or suspended. It heard nobody then, so that is no silence of others."""

from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Final
from uuid import UUID

from node.hosts.selectors import get_leader_node
from node.machines.services.hardware import record_node_event
from node.models import Node, NodeEvent
from node.statements import MachineWasOffline
from node.workers.selectors import NODE_LOST_TIMEOUT

DOWNTIME: Final = "downtime"


@dataclass(frozen=True, slots=True)
class Downtime:
    """A gap between two heartbeats. Unless the worker `was_restarted`, its machine was suspended or out of reach."""

    start: datetime
    end: datetime
    was_restarted: bool


def record_downtime(node: Node, since: datetime, now: datetime, *, was_restarted: bool = True) -> None:
    """Put a gap between two heartbeats on the node's timeline."""
    seconds = (now - since).total_seconds()
    record_node_event(
        node, DOWNTIME, MachineWasOffline(seconds), seconds=seconds, was_restarted=was_restarted
    )


def list_downtimes(node_id: UUID, since: datetime, until: datetime) -> list[Downtime]:
    """Return a node's gaps that end after `since`, in order. For a lost node, the last one lasts to `until`."""
    gaps = NodeEvent.objects.filter(node=node_id, kind=DOWNTIME, at__gt=since).order_by("at")
    downtimes = [
        Downtime(at - timedelta(seconds=data["seconds"]), at, data.get("was_restarted", True))
        for at, data in gaps.values_list("at", "data")
    ]
    lost = Node.objects.filter(pk=node_id, lost_at__isnull=False, last_seen_at__lt=until)
    if last_seen_at := lost.values_list("last_seen_at", flat=True).first():
        downtimes.append(Downtime(last_seen_at, until, was_restarted=False))
    return downtimes


def measure_downtime_s(since: datetime, now: datetime) -> float:
    """Return for how many seconds this site was down between two moments."""
    leader = get_leader_node()
    gaps = NodeEvent.objects.filter(node=leader, kind=DOWNTIME, at__gt=since).values_list("at", "data")
    seconds: float = sum(min(data["seconds"], (ended_at - since).total_seconds()) for ended_at, data in gaps)
    # After a resume, a sweep may come before the heartbeat that records the gap.
    if leader.last_seen_at is not None and now - leader.last_seen_at > NODE_LOST_TIMEOUT:
        seconds += (now - max(since, leader.last_seen_at)).total_seconds()
    return seconds
