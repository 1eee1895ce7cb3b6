"""Tasks of a node's executor queue: start, stop, clean up, sweep, and watch the disks."""

from __future__ import annotations

from contextlib import suppress

from celery import shared_task

from deployments.lifecycle.allocation.services.lifecycle import select_allocation_relations
from deployments.models import Allocation
from node.logger.rules.context import with_log_id
from node.machine.services.hardware import record_hardware_facts, record_usage_sample
from node.machine.services.ledger import IMAGES
from node.models import Image
from node.selectors import get_local_node_ids, local_node
from node.volume.services import sum_charges_by_allocation
from node.wake import enqueue_on_commit, format_node_queue
from workers.executors.base import ExecutorError
from workers.executors.registry import executors
from workers.executors.services import record_executors
from workers.network.firewall.orders import guard
from workers.runner import names, reconciliation
from workers.runner.disks import enforce_disk, relieve_disk
from workers.runner.sync import local_runner, runner_of
from workers.runtime.alone import alone
from workers.runtime.pool import Lane
from workers.storage.dataset.copies import copies_clean
from workers.storage.files.cleaning import clean_if_due
from workers.storage.volume.services import SIZES
from workers.streams.terminals import clear_up
from workers.tasks import subnet

NETWORKS = Lane("networks", 8)


@shared_task
def sync(*deployment_ids: str) -> None:
    """Prepare, start, stop and collect all that is due on this node. These deployments have changed."""
    runner = local_runner()
    runner.retry(deployment_ids)
    runner.sync()


@shared_task
def take_over() -> None:
    """Adopt the executions that the node's previous worker has left, and continue its work."""
    node = local_node()
    for record in (record_executors, record_hardware_facts, record_usage_sample):
        with reconciliation.guarded("taking over", node.name):
            record(node)
    for repair in (reconciliation.take_up, reconciliation.compare):
        with reconciliation.guarded("taking over", node.name):
            repair(node, runner_of(node.pk))


@shared_task
@NETWORKS()
@with_log_id("deployment")
def arrange(deployment_id: str) -> None:
    """Make the names and load balancers of a deployment lead where its rows say."""
    names.arranged(deployment_id)


@shared_task
@NETWORKS()
@with_log_id("deployment")
def prepare(deployment_id: str, executor: str) -> None:
    """Create what the deployment's allocations will share on this node, while other sites commit their parts."""
    with suppress(ExecutorError):  # the first start tries again, and reports the reason
        chosen = executors(get_local_node_ids()[1])[executor]
        guard(chosen, deployment_id)
        chosen.prepare_deployment(deployment_id)


@shared_task
@NETWORKS()
def clean_up(*deployment_ids: str) -> None:
    """Remove what the allocations of ended deployments shared on this node, such as their networks."""
    reconciliation.clean_up(get_local_node_ids()[1], deployment_ids)


@shared_task
@NETWORKS()
def remove_unwanted() -> None:
    """Remove the kept containers that nobody can start again, without waiting for the next comparison."""
    node = local_node()
    reconciliation.unwanted_remove(node)
    if Image.objects.filter(node=node, delete_wanted=True).exists():
        enqueue_on_commit(
            IMAGES, queue=format_node_queue(node.pk)
        )  # the request may have waited for these containers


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
    runner = runner_of(node.pk)
    reconciliation.take_up(node, runner)
    if runner.is_idle:
        reconciliation.stand_by(node, wanted=True)


@shared_task
@alone
def compare() -> None:
    """Compare the rows with the executions of this node, every minute."""
    reconciliation.compare(local_node(), local_runner())


@shared_task
@alone
def disks() -> None:
    """Measure the volumes, and enforce the disk limits of all allocations on this node."""
    node = local_node()
    with reconciliation.guarded("measuring volumes on", node.name):
        SIZES.turn(node)
    with reconciliation.guarded("deleting unused files on", node.name):
        clean_if_due()
        copies_clean(node)
    running = list(
        select_allocation_relations(Allocation.objects.filter(node=node, status=Allocation.Status.RUNNING))
    )
    charges = sum_charges_by_allocation(node) if running else {}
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
