"""Tasks of a node's executor queue: keep its part of the private networks that span several machines."""

from __future__ import annotations

from celery import shared_task

from capabilities.config.numbers import NUMBERS
from node.logger.rules.context import about
from node.selectors import local_ids
from node.wake import node_queue
from node.workers.stopping import pause
from workers.network import joining
from workers.runtime.alone import alone
from workers.runtime.pool import Lane, send_once

ROUTERS = Lane("routers", 8)


@shared_task
@ROUTERS()
@alone
@about("deployment")
def join(deployment_id: str) -> None:
    """Join or leave the network of a deployment. While a start waits for a link, look again soon."""
    while joining.keep(deployment_id):
        pause(NUMBERS.subnet_eager_look_s)


def look() -> None:
    """Send a task for each network, which mends its router and reports its links."""
    for deployment_id in joining.deployments_here():
        send_once(join.name, deployment_id, queue=node_queue(local_ids()[0]))
