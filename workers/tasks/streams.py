"""Tasks for allocations that run elsewhere, on the queue `network`: sample their use, store their logs and results.

The processes of revoked ssh logins are ended from here, too, because that may need another site.
"""

from celery import shared_task
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from deployments.allocations.selectors import load_supply_holder
from deployments.arrays.task_deployments import wake_array
from deployments.engine.advance import deployment_advance
from deployments.exec.services import END_REVOKED
from deployments.models import Allocation
from deployments.remote.services.received_reports import KEEP_LOG_TASK
from deployments.results.checkpoints import (
    KEEP_RESULTS,
    list_due_checkpoints,
    store_checkpoint,
    store_checkpoint_problem,
)
from deployments.rules.failures import WRITTEN_OFF, Cause
from node.storage.selectors import find_current_storage, is_storage_in_use
from node.storage.services import TEND
from node.wake import NETWORK_QUEUE
from workers.exec.ssh_logins import end_revoked_ssh_logins
from workers.exec.terminals import AllocationTerminals
from workers.logs import remote as remote_logs
from workers.remote.samples import RemoteSampler
from workers.results import remote as remote_results
from workers.results.checkpoints import choose_checkpoint
from workers.results.finding import has_pending_results
from workers.results.remote_copies import (
    COPY_RESULTS,
    copy_results_if_due,
    delete_superseded_copies,
    list_due_copies,
)
from workers.results.retention import release_collected_results
from workers.results.snapshots import TAKE_SNAPSHOT, take_requested_snapshot
from workers.runtime.pool import Lane, send_once
from workers.runtime.task_locks import run_exclusively
from workers.storage import ended_attempts
from workers.storage.access import StorageUnavailableError

KEEPING = Lane("logs from elsewhere", NUMBERS.remote_logs_at_once)
COPYING = Lane("results from elsewhere", NUMBERS.remote_logs_at_once)
PERIODIC_COPIES = Lane("copies of results", NUMBERS.results_copies_at_once)
SNAPSHOTS = Lane("snapshots of results", NUMBERS.results_snapshots_at_once)


@shared_task(name=KEEP_LOG_TASK)
@KEEPING(load_supply_holder)
def keep_log(allocation_id: str) -> None:
    """Store the log of an allocation on another site, as far as it is written."""
    remote_logs.keep_if_due(allocation_id)
    _wake_array(allocation_id)
    _copy_to_site_storage(allocation_id)


@shared_task(name=KEEP_RESULTS)
@COPYING(load_supply_holder)
def keep_results(allocation_id: str) -> None:
    """Store the results of an allocation that has ended on another node or site, and fill the site's storage."""
    # First, because a job that has left its machine must not wait until the fetch has failed.
    _make_checkpoint_if_due(allocation_id)
    remote_results.fetch_if_due(allocation_id)
    _make_checkpoint_if_due(allocation_id)
    delete_superseded_copies(allocation_id)
    _wake_array(allocation_id)
    _copy_to_site_storage(allocation_id)
    release_collected_results(allocation_id)


@run_exclusively
def _make_checkpoint_if_due(allocation_id: str) -> None:
    instance = list_due_checkpoints().filter(pk=allocation_id).first()
    if instance is None:
        return
    if not _has_left_machine(instance) and has_pending_results(instance, timezone.now()):
        return
    try:
        store_checkpoint(instance, *choose_checkpoint(instance))
    except StorageUnavailableError:
        return  # the site's storage may be back at the next sweep
    except Refusal as refusal:
        store_checkpoint_problem(instance, refusal.detail)
    deployment_advance(instance.deployment_id)


def _has_left_machine(instance: Allocation) -> bool:
    """Return whether a job continues without waiting for its machine, by its owner's choice or by its lease."""
    # A stopped job whose machine never answered its `start` has lost no attempt, so its results are still awaited.
    is_unanswered_start = instance.started_at is not None and not instance.execution_id
    return instance.reason == Cause.ABANDONED or (instance.reason in WRITTEN_OFF and not is_unanswered_start)


def _copy_to_site_storage(allocation_id: str) -> None:
    if is_storage_in_use():
        ended_attempts.store_if_due(allocation_id)


def _wake_array(allocation_id: str) -> None:
    """Wake the array that waits for the log and the results of this allocation, if any does."""
    rows = Allocation.objects.filter(pk=allocation_id).exclude(status=Allocation.Status.RUNNING)
    for series in rows.values_list("deployment__series", flat=True):
        wake_array(series)


@shared_task(name="workers.tasks.streams.logs")
@run_exclusively
def sweep_remote_outputs() -> None:
    """Store running logs, and the logs and results whose wake-up was lost or that were unavailable at their end."""
    now = timezone.now()
    for key in (*remote_logs.list_pending_remote_logs(now), *remote_logs.list_running_remote_logs()):
        send_once(KEEP_LOG_TASK, key, queue=NETWORK_QUEUE)
    for key in (
        *remote_results.list_pending_remote_results(now),
        *list_due_checkpoints().values_list("pk", flat=True),
    ):
        send_once(KEEP_RESULTS, key, queue=NETWORK_QUEUE)
    if is_storage_in_use():
        send_once(TEND, queue=NETWORK_QUEUE)
        # A move takes the attempts that have ended before it.
        if (storage := find_current_storage()) and storage.filled and not storage.fault:
            for key in ended_attempts.list_allocations_to_store(now):
                send_once(KEEP_RESULTS, key, queue=NETWORK_QUEUE)


@shared_task(name="workers.tasks.streams.results_copies")
@run_exclusively
def sweep_results_copies() -> None:
    """Begin or continue the copies of the results of running jobs that are due."""
    for key in list_due_copies():
        send_once(COPY_RESULTS, key, queue=NETWORK_QUEUE)


@shared_task(name=COPY_RESULTS)
@PERIODIC_COPIES(load_supply_holder)
@run_exclusively
def copy_results(allocation_id: str) -> None:
    """Copy the results of a job that runs on another node or site."""
    copy_results_if_due(allocation_id)


@shared_task(name=TAKE_SNAPSHOT)
@SNAPSHOTS(load_supply_holder)
@run_exclusively
def take_snapshot(allocation_id: str) -> None:
    """Take a snapshot of the results of a job that runs on this node. This task runs on the node's own queue."""
    take_requested_snapshot(allocation_id)


@shared_task(name="workers.tasks.streams.sample")
@run_exclusively
def sample_remote_allocations() -> None:
    """Ask other sites what the allocations of this site use there."""
    RemoteSampler().collect_samples()


@shared_task(name=END_REVOKED)
@run_exclusively
def end_revoked_logins() -> None:
    """Kill what revoked ssh logins have left running."""
    end_revoked_ssh_logins(AllocationTerminals())
