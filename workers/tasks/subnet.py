"""Tasks of a node's executor queue: keep its part of the private networks that span several machines."""

from celery import shared_task

from capabilities.config.numbers import NUMBERS
from deployments.networks.services import JOIN
from node.logger.rules.context import with_log_id
from node.selectors import get_local_node_ids
from node.wake import format_node_queue
from node.workers.stopping import sleep_unless_stopping
from workers.networks import membership_sync
from workers.runtime.pool import Lane, send_once
from workers.runtime.task_locks import run_exclusively

ROUTERS = Lane("routers", 8)


@shared_task(name=JOIN)
@ROUTERS()
@run_exclusively
@with_log_id("deployment", span="join")
def sync_network_membership(deployment_id: str) -> None:
    """Join or leave the network of a deployment. While a start waits for a link, look again soon."""
    while membership_sync.sync_membership(deployment_id):
        sleep_unless_stopping(NUMBERS.subnet_eager_look_s)


def send_join_tasks() -> None:
    """Send a task for each network, which mends its router and reports its links."""
    for deployment_id in membership_sync.list_member_deployments():
        send_once(
            sync_network_membership.name, deployment_id, queue=format_node_queue(get_local_node_ids()[0])
        )
