"""Tasks of a node's executor queue: start, stop, clean up, sweep, and watch the disks."""

from __future__ import annotations

from contextlib import suppress

from celery import shared_task

from capabilities.rules.numbers import NUMBERS
from deployments.allocation.selectors import holder_of
from deployments.allocation.services.kept import kept_of
from deployments.allocation.services.lifecycle import with_all
from deployments.allocation.services.uptime import SETTLE
from deployments.models import Allocation, Deployment
from deployments.rules import states
from node.logger.rules.context import about
from node.machine.services.hardware import record_facts, record_sample
from node.machine.services.ledger import IMAGES
from node.models import Image, Node
from node.selectors import local_ids, local_node
from node.volume.services import charges_on
from node.wake import node_queue, wake
from workers.runner import names, readiness, reconciliation
from workers.runner import services as run
from workers.runner.disks import enforce_disk, relieve_disk
from workers.runner.terminals import clear_up
from workers.executors.base import ExecutorError
from workers.executors.registry import executors
from workers.executors.services import record_executors
from workers.files.cleaning import clean_if_due
from workers.firewall.orders import guard
from workers.runtime.alone import alone
from workers.runtime.pool import ENDS, POOL, STARTS, STEPS, Lane, holder_in, send_once
from workers.tasks import subnet
from workers.volume.services import SIZES

NETWORKS = Lane("networks", 8)


@shared_task
@STARTS(holder_of)
def start(allocation_id: str) -> None:
    """Start one allocation, with the pull or build of its image."""
    run.allocation_start(allocation_id)


# A site's jobs must all end soon after their lease, so its people do not divide its part.
@shared_task
@ENDS(lambda allocation_id: holder_of(allocation_id)[:1])
def stop(allocation_id: str) -> None:
    """Stop one allocation, within its grace period."""
    run.allocation_stop(allocation_id)


@shared_task
@ENDS(holder_in(Allocation, key="execution_id"))
def collect(execution_id: str) -> None:
    """Store the cause, the log and the results of an execution that has ended, and remove it."""
    run.collect(execution_id)


def take_up(node: Node) -> None:
    """Advance the deployments that can proceed, and send a task for each allocation that waits for this node."""
    here = node_queue(node.pk)
    reconciliation.take_up(
        node,
        start=lambda allocation_id: send_once(start.name, allocation_id, queue=here),
        stop=lambda allocation_id: send_once(stop.name, allocation_id, queue=here),
    )


@shared_task
def take_over() -> None:
    """Adopt the executions that the node's previous worker has left, and continue its work."""
    node = local_node()
    for step in (record_executors, record_facts, record_sample, take_up, reconciliation.compare):
        with reconciliation.guarded("taking over", node.name):
            step(node)


@shared_task
@STEPS()
@about("deployment")
def settle(deployment_id: str) -> None:
    """Note which allocations of a deployment are up."""
    if readiness.settle(deployment_id):
        wake(SETTLE, deployment_id, queue=node_queue(local_ids()[0]), after_s=NUMBERS.allocation_port_look_s)


@shared_task
@NETWORKS()
@about("deployment")
def arrange(deployment_id: str) -> None:
    """Make the names and fronts of a deployment lead where its rows say."""
    names.arranged(deployment_id)


@shared_task
@NETWORKS()
@about("deployment")
def prepare(deployment_id: str, executor: str) -> None:
    """Create what the deployment's allocations will share on this node, while other sites commit their parts."""
    with suppress(ExecutorError):  # the first start tries again, and reports the reason
        chosen = executors(local_ids()[1])[executor]
        guard(chosen, deployment_id)
        chosen.prepare_deployment(deployment_id)


@shared_task
@NETWORKS()
@about("deployment")
def clean_up(deployment_id: str) -> None:
    """Remove what the deployment's allocations shared on this node, such as their network."""
    if Deployment.objects.filter(pk=deployment_id, status__in=states.UNFINISHED).exists():
        return  # somebody has started it again
    kept = kept_of(deployment_id)
    used = set(Allocation.objects.filter(deployment=deployment_id).values_list("executor", flat=True))
    for name, executor in executors(local_ids()[1]).items():
        if name in used or not used:  # a deployment that is deleted already has no rows that tell
            with suppress(ExecutorError):  # the sweep removes it later
                executor.remove_deployment(deployment_id, kept)


@shared_task
@NETWORKS()
def remove_unwanted() -> None:
    """Remove the kept containers that nobody can start again, without waiting for the next comparison."""
    node = local_node()
    reconciliation.unwanted_remove(node)
    if Image.objects.filter(node=node, delete_wanted=True).exists():
        wake(IMAGES, queue=node_queue(node.pk))  # the request may have waited for these containers


@shared_task
@alone
def sweep() -> None:
    """Start, stop and advance whatever waits on this node, every few seconds."""
    node = local_node()
    if any(state.get("lost_at") for state in (node.executors or {}).values()):
        # Look for a lost executor more often than for the others, because work waits for it.
        record_executors(node)
    with reconciliation.guarded("looking at the private networks of", node.name):
        subnet.look()
    take_up(node)
    if not POOL.used(STARTS):
        reconciliation.stand_by(node, wanted=True)


@shared_task
@alone
def compare() -> None:
    """Compare the rows with the executions of this node, every minute."""
    reconciliation.compare(local_node())


@shared_task
@alone
def disks() -> None:
    """Measure the volumes, and enforce the disk limits of all allocations on this node."""
    node = local_node()
    with reconciliation.guarded("measuring volumes on", node.name):
        SIZES.turn(node)
    with reconciliation.guarded("deleting unused files on", node.name):
        clean_if_due()
    running = list(with_all(Allocation.objects.filter(node=node, status=Allocation.Status.RUNNING)))
    charges = charges_on(node) if running else {}
    used: dict[Allocation, int] = {}
    for allocation in running:
        with reconciliation.guarded("measuring", allocation.pk):
            used[allocation] = enforce_disk(allocation, charges.get(allocation.pk, 0))
    with reconciliation.guarded("sharing the disk of", node.name):
        relieve_disk(node, used)


@shared_task
@alone
def look() -> None:
    """Store which executors can be used, because an engine may have started or stopped."""
    record_executors(local_node())


@shared_task
@alone
def terminals() -> None:
    """End the terminals whose process on this side has died."""
    clear_up()
