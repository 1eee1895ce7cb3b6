"""Tasks of a node's executor queue: start, stop, clean up, sweep, and watch the disks."""

from contextlib import suppress

from celery import shared_task

from deployments.allocations.services.lifecycle import select_allocation_relations
from deployments.allocations.services.wakeups import SYNC_TASK
from deployments.engine.apply import CLEAN_UP_TASK
from deployments.engine.bidding import PREPARE_NETWORK_TASK
from deployments.models import Allocation
from deployments.networks.names import ARRANGE_TASK
from deployments.volumes.removal import DISK_CLEANUP_TASK
from node.logger.rules.context import with_log_id
from node.machines.services.disk_usage import REMOVE_UNWANTED
from node.machines.services.hardware import record_hardware_facts, record_usage_sample
from node.machines.services.ledger import IMAGES
from node.models import Image
from node.selectors import get_local_node_ids, local_node
from node.volumes.services import sum_charges_by_allocation
from node.wake import enqueue_on_commit, format_node_queue
from workers.caches.maintenance import clear_caches_if_disk_is_short
from workers.caches.projects import sweep_projects
from workers.datasets.copies import clean_dataset_copies
from workers.exec.terminals import clean_up_lost_sessions
from workers.executors.base import ExecutorError
from workers.executors.registry import get_executors
from workers.executors.services import record_executors
from workers.firewall.watch import apply_deployment_egress
from workers.results.snapshot_folders import remove_ended_snapshots
from workers.runner import names, reconciliation
from workers.runner.disk_limits import enforce_disk_limit, enforce_free_disk, evict_for_disk_pressure
from workers.runner.sync import get_local_runner, get_node_runner
from workers.runtime.pool import Lane
from workers.runtime.task_locks import run_exclusively
from workers.tasks import subnet
from workers.uploads.cleanup import clean_file_stores_if_due
from workers.volumes.services import VOLUME_METER

NETWORKS = Lane("networks", 8)


@shared_task(name=SYNC_TASK)
def sync_allocations(*deployment_ids: str) -> None:
    """Prepare, start, stop and collect all that is due on this node. These deployments have changed."""
    runner = get_local_runner()
    runner.retry(deployment_ids)
    runner.sync()


@shared_task
def take_over() -> None:
    """Adopt the executions that the node's previous worker has left, and continue its work."""
    node = local_node()
    for record in (record_executors, record_hardware_facts, record_usage_sample):
        with reconciliation.log_and_suppress("taking over", node.name):
            record(node)
    for repair in (reconciliation.resume_pending_work, reconciliation.reconcile_executions):
        with reconciliation.log_and_suppress("taking over", node.name):
            repair(node, get_node_runner(node.pk))


@shared_task(name=ARRANGE_TASK)
@NETWORKS()
@with_log_id("deployment", span="arrange")
def sync_deployment_names(deployment_id: str) -> None:
    """Make the names and load balancers of a deployment lead where its rows say."""
    names.try_sync_names(deployment_id)


@shared_task(name=PREPARE_NETWORK_TASK)
@NETWORKS()
@with_log_id("deployment", span="prepare")
def prepare_deployment(deployment_id: str, executor: str) -> None:
    """Create what the deployment's allocations will share on this node, while other sites commit their parts."""
    with suppress(ExecutorError):  # the first start tries again, and reports the reason
        chosen = get_executors(get_local_node_ids()[1])[executor]
        apply_deployment_egress(chosen, deployment_id)
        chosen.prepare_deployment(deployment_id)


@shared_task(name=CLEAN_UP_TASK)
@NETWORKS()
def clean_up_deployments(*deployment_ids: str) -> None:
    """Remove what the allocations of ended deployments shared on this node, such as their networks."""
    reconciliation.clean_up_deployments(get_local_node_ids()[1], deployment_ids)


@shared_task(name=REMOVE_UNWANTED)
@NETWORKS()
def remove_unwanted_containers() -> None:
    """Remove the kept containers that nobody can start again, without waiting for the next comparison."""
    node = local_node()
    reconciliation.remove_orphaned_executions(node)
    if Image.objects.filter(node=node, delete_wanted=True).exists():
        enqueue_on_commit(
            IMAGES, queue=format_node_queue(node.pk)
        )  # the request may have waited for these containers


@shared_task(name="workers.tasks.execute.sweep")
@run_exclusively
def sweep_pending_work() -> None:
    """Start, stop and advance whatever waits on this node, every few seconds."""
    node = local_node()
    if any(state.get("lost_at") for state in (node.executors or {}).values()):
        # Look for a lost executor more often than for the others, because work waits for it.
        record_executors(node)
    with reconciliation.log_and_suppress("looking at the private networks of", node.name):
        subnet.send_join_tasks()
    runner = get_node_runner(node.pk)
    reconciliation.resume_pending_work(node, runner)
    if runner.is_idle:
        reconciliation.keep_spare_networks(node, wanted=True)


@shared_task(name="workers.tasks.execute.compare")
@run_exclusively
def reconcile_executions() -> None:
    """Compare the rows with the executions of this node, every minute."""
    reconciliation.reconcile_executions(local_node(), get_local_runner())


@shared_task(name=DISK_CLEANUP_TASK)
@run_exclusively
def check_disks() -> None:
    """Measure the volumes, and enforce the disk limits of all allocations on this node."""
    node = local_node()
    with reconciliation.log_and_suppress("measuring volumes on", node.name):
        VOLUME_METER.sweep(node)
    with reconciliation.log_and_suppress("deleting unused files on", node.name):
        clear_caches_if_disk_is_short(node)
        remove_ended_snapshots(node)
        clean_file_stores_if_due()
        clean_dataset_copies(node)
        sweep_projects(node)
    running = list(
        select_allocation_relations(Allocation.objects.filter(node=node, status=Allocation.Status.RUNNING))
    )
    charges = sum_charges_by_allocation(node) if running else {}
    used: dict[Allocation, int] = {}
    for allocation in running:
        with reconciliation.log_and_suppress("measuring", allocation.pk):
            used[allocation] = enforce_disk_limit(allocation, charges.get(allocation.pk, 0))
    with reconciliation.log_and_suppress("watching the free disk of", node.name):
        for allocation in enforce_free_disk(node, used):
            del used[allocation]  # it is ending, so no other workload has to end for its space
    with reconciliation.log_and_suppress("sharing the disk of", node.name):
        evict_for_disk_pressure(node, used)


@shared_task(name="workers.tasks.execute.look")
@run_exclusively
def check_executors() -> None:
    """Store which executors can be used, because an engine may have started or stopped."""
    record_executors(local_node())


@shared_task(name="workers.tasks.execute.terminals")
@run_exclusively
def clean_up_terminals() -> None:
    """End the terminals whose process on this side has died."""
    clean_up_lost_sessions()
