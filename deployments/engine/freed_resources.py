"""The consequences when resources of a node are freed: queued deployments may start, and a drain may be complete."""

from __future__ import annotations

from typing import Any
from uuid import UUID

from django.utils import timezone

from deployments.engine.advance import deployment_advance
from deployments.placement.queue.services import queue
from node.machine.services.drain import mark_drained_if_empty
from node.machine.services.hardware import usage_of
from node.models import Node
from node.wake import enqueue_on_commit

RESOURCES_FREED = "workers.tasks.orchestrate.room"


def drain_complete(node: Node) -> None:
    """Complete the node's drain, if nothing runs there any more."""
    if node.draining_at is not None and node.drained_at is None:
        mark_drained_if_empty(node, timezone.now())


def resources_freed(node: Node) -> None:
    """Complete a drain and advance queued deployments, where that is now possible."""
    drain_complete(node)
    if not queue.waiting(node).exists():
        return
    following = queue.next_ones(node, usage_of(node))
    for deployment_id in following.fitting:
        deployment_advance(deployment_id, has_room=True)
    for deployment_id in following.doubtful:
        deployment_advance(deployment_id)


def freed_elsewhere(node_id: UUID) -> None:
    """Let the first in the queue ask for bids at once: work of this site has left room on another site."""
    for deployment_id in queue.first_to_ask(node_id):
        deployment_advance(deployment_id, has_room=True)


def on_freed(sender: Any, node_id: UUID, **_: Any) -> None:
    """Wake a worker if a deployment or a drain waits for the freed resources."""
    draining = Node.objects.filter(pk=node_id, drained_at=None).exclude(draining_at=None)
    if queue.anybody_waits() or draining.exists():
        enqueue_on_commit(RESOURCES_FREED, str(node_id), queue="orchestrator")
