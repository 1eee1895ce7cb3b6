"""The periodic look at the firewall of this node."""

from __future__ import annotations

from celery import shared_task

from node.selectors import local_node
from workers.network.firewall.watch import watch
from workers.runtime.alone import alone


@shared_task
@alone
def look(node_id: str = "") -> None:
    """Apply changed rules, mend the table, and prove the firewall when that is due. The queue names the node."""
    node = local_node()
    if found := watch(node.identity.did):
        found.turn(node)
