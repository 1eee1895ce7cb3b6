"""Tasks of the orchestrator: advance a deployment, and use resources that have become free."""

from __future__ import annotations

from celery import shared_task

from deployments.engine.advance import deployment_advance
from deployments.engine.freed_resources import resources_freed
from node.models import Node
from node.selectors import host_node
from workers.runtime.pool import STEPS


@shared_task
@STEPS()
def advance(deployment_id: str) -> None:
    """Advance the deployment as far as possible."""
    deployment_advance(deployment_id)


@shared_task
@STEPS()
def room(node_id: str) -> None:
    """Do what is possible now that resources of the node have become free. They are for the site's queue, too."""
    for node in Node.objects.select_related("identity").filter(pk=node_id):
        resources_freed(node)
        if (host := host_node()) != node:
            resources_freed(host)
