"""The consequences when resources of a node are freed: queued deployments may start, and a drain may be complete."""

from typing import Any
from uuid import UUID

from django.utils import timezone

from deployments.engine.advance import deployment_advance
from deployments.queue.services import queue
from node.machines.services.drain import mark_drained_if_empty
from node.machines.services.hardware import usage_of
from node.models import Node
from node.wake import enqueue_on_commit

RESOURCES_FREED_TASK = "workers.tasks.orchestrate.room"


def complete_drain_if_empty(node: Node) -> None:
    """Complete the node's drain, if nothing runs there any more."""
    if node.draining_at is not None and node.drained_at is None:
        mark_drained_if_empty(node, timezone.now())


def handle_freed_resources(node: Node) -> None:
    """Complete a drain and advance queued deployments, where that is now possible."""
    complete_drain_if_empty(node)
    if not queue.list_queued_deployments(node).exists():
        return
    candidates = queue.select_next_in_queue(node, usage_of(node))
    for deployment_id in candidates.fitting:
        deployment_advance(deployment_id, has_room=True)
    for deployment_id in candidates.doubtful:
        deployment_advance(deployment_id)


def handle_freed_remote_capacity(node_id: UUID) -> None:
    """Let the head of the queue request bids at once, because this site's work has freed capacity on another site."""
    for deployment_id in queue.select_first_for_rebid(node_id):
        deployment_advance(deployment_id, has_room=True)


def on_resources_freed(sender: Any, node_id: UUID, **_: Any) -> None:
    """Wake a worker if a deployment or a drain waits for the freed resources."""
    draining = Node.objects.filter(pk=node_id, drained_at=None).exclude(draining_at=None)
    if queue.has_queued_deployments() or draining.exists():
        enqueue_on_commit(RESOURCES_FREED_TASK, str(node_id), queue="orchestrator")
