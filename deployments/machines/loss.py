"""Loss and return of a node: notes on the timelines, and what its worker may keep running while it is cut off.

Containers outlive their worker, and the site cannot know whether the machine still runs. So allocations on a lost node
do not count as failed. When the worker returns, it adopts them or notes how they ended.

The worker may also be alive but cut off from the database. After `job_lease_s` without contact, it ends the
allocations that would be redeployed (`workers.runtime.fencing`). The site redeploys them `part_lost_s` after it has
noticed the loss, which is always later. No clocks are compared: the worker counts from before its last report, and
the site from the moment at which that report was too old.

A worker that returns first removes everything that should no longer run. It does so before its first report, and
again if it learns that it was lost. Only then does the node accept new work.
"""

from datetime import datetime

from deployments.costs.services.meter import exclude_suspend
from deployments.models import Allocation, Deployment
from deployments.rules import states
from deployments.rules.events import EventKind
from deployments.services.stop import ADVANCE_TASK
from deployments.services.timeline import broadcast_deployment_change, record_timeline_event
from deployments.services.unconfirmed_ends import confirm_ends_on_node
from deployments.statements.availability import ServicesReachable, ServicesUnreachable
from deployments.versions.selectors import load_version_allocations
from node.models import Node
from node.wake import enqueue_on_commit
from node.workers.downtime import record_downtime
from node.workers.selectors import NODE_LOST_TIMEOUT
from node.workers.services import mark_lost_nodes, record_heartbeat


def record_lost_nodes(now: datetime) -> list[Node]:
    """Return the nodes that are newly lost, after noting that on the timelines of their deployments."""
    lost_nodes = mark_lost_nodes(now)
    for node in lost_nodes:
        record_node_lost(node)
    return lost_nodes


def handle_node_heartbeat(node: Node, now: datetime, *, starting: bool = False) -> bool:
    """Note a report of the node's worker; return whether the node was lost before, which timelines then show."""
    if node.last_seen_at is not None and now - node.last_seen_at > NODE_LOST_TIMEOUT:
        if not starting:  # containers outlive a worker that is only stopped
            exclude_suspend(node, node.last_seen_at, now)
        record_downtime(node, node.last_seen_at, now, was_restarted=starting)
    was_lost = record_heartbeat(node, now, starting=starting)
    node.last_seen_at = now
    if was_lost:
        record_node_return(node)
    if was_lost or starting:
        confirm_ends_on_node(node)
    if starting:
        wake_deployments_on_node(node)
    return was_lost


def record_node_lost(node: Node) -> None:
    """Note on the timelines of a node's deployments that it is lost; it may belong to another site."""
    _record_on_timelines(node, ServicesUnreachable)


def record_node_return(node: Node) -> None:
    """Note on the timelines of a node's deployments that it is back."""
    _record_on_timelines(node, ServicesReachable)


def _record_on_timelines(node: Node, event_type: type[ServicesUnreachable | ServicesReachable]) -> None:
    running = Allocation.objects.filter(node=node, status=Allocation.Status.RUNNING)
    for deployment in Deployment.objects.filter(pk__in=running.values("deployment")):
        services = tuple(running.filter(deployment=deployment).values_list("name", flat=True))
        record_timeline_event(deployment, EventKind.NOTICE, event_type(node.name, services), node=node.name)
        broadcast_deployment_change(deployment, [node.pk])
    wake_deployments_on_node(node)


def wake_deployments_on_node(node: Node) -> None:
    """Have the engine look at the deployments on a node that has gone or come back, so that their reasons follow."""
    live = Allocation.objects.filter(node=node).exclude(status__in=states.ALLOCATION_TERMINAL)
    # The caller may hold the lock of one of them, so this takes no locks.
    if keys := set(live.values_list("deployment", flat=True)):
        enqueue_on_commit(ADVANCE_TASK, *sorted(keys), queue="orchestrator")


def list_unfenced_instances(node: Node) -> set[str]:
    """Return the allocations of a node that would not be redeployed if it were lost."""
    rows = (
        Allocation.objects.filter(node=node)
        .exclude(status__in=states.ALLOCATION_TERMINAL)
        .order_by("version_id")
    )
    return {
        key
        for key, version, name in rows.values_list("pk", "version_id", "name")
        if not load_version_allocations(version)[name].fenced
    }
