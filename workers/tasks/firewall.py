"""The periodic check of this node's firewall."""

from celery import shared_task

from node.firewall.services import CHECK_TASK
from node.selectors import local_node
from workers.firewall.watch import get_firewall_watch
from workers.runtime.task_locks import run_exclusively


@shared_task(name=CHECK_TASK)
@run_exclusively
def check_firewall(node_id: str = "") -> None:
    """Apply changed rules, mend the table, and prove the firewall when that is due. The queue names the node."""
    node = local_node()
    if firewall_watch := get_firewall_watch(node.identity.did):
        firewall_watch.poll(node)
