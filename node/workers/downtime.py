"""The time in which this site was stopped or suspended. It heard nobody then, so that is no silence of others."""

from __future__ import annotations

from datetime import datetime
from typing import Final

from node.hosts.selectors import get_leader_node
from node.machine.services.hardware import record_node_event
from node.models import Node, NodeEvent
from node.statements.presence import MachineWasOffline
from node.workers.selectors import NODE_LOST_TIMEOUT

DOWNTIME: Final = "downtime"


def record_downtime(node: Node, since: datetime, now: datetime) -> None:
    """Put a gap between two heartbeats on the node's timeline."""
    seconds = (now - since).total_seconds()
    record_node_event(node, DOWNTIME, MachineWasOffline(seconds), seconds=seconds)


def measure_downtime_s(since: datetime, now: datetime) -> float:
    """Return for how many seconds this site was down between two moments."""
    leader = get_leader_node()
    gaps = NodeEvent.objects.filter(node=leader, kind=DOWNTIME, at__gt=since).values_list("at", "data")
    seconds: float = sum(min(data["seconds"], (ended_at - since).total_seconds()) for ended_at, data in gaps)
    # After a resume, a sweep may come before the heartbeat that records the gap.
    if leader.last_seen_at is not None and now - leader.last_seen_at > NODE_LOST_TIMEOUT:
        seconds += (now - max(since, leader.last_seen_at)).total_seconds()
    return seconds
