"""Wakes the workers of nodes whose assignments have changed."""

from collections import defaultdict
from collections.abc import Iterable
from typing import Final
from uuid import UUID

from node.wake import enqueue_on_commit, format_node_queue

SYNC_TASK: Final = "workers.tasks.execute.sync"


def wake_nodes(changed: Iterable[tuple[UUID, str]], task: str = SYNC_TASK) -> None:
    """Send one message to each node, with its deployments. `changed` has pairs of a node and a deployment."""
    deployments = defaultdict[UUID, set[str]](set)
    for node_id, deployment_id in changed:
        deployments[node_id].add(deployment_id)
    for node_id, keys in deployments.items():
        enqueue_on_commit(task, *sorted(keys), queue=format_node_queue(node_id))
