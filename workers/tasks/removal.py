"""Tasks that remove deleted deployments and old logs from the node that has their files. Safe to run twice."""

from celery import shared_task
from django.conf import settings
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from deployments.formats.bundle import FILES_VOLUME
from deployments.guests.leftovers import LOG_CLEANUP_TASK
from deployments.models import ResultsVersion
from deployments.removal.services import PURGE_TASK, purge_deleted_deployments
from deployments.results.checkpoints import KEEP_RESULTS
from deployments.results.release import FREE_RESULTS_TASK
from deployments.volumes.removal import CLEAR_UPLOADS_TASK
from node.selectors import local_node
from node.wake import NETWORK_QUEUE, enqueue_on_commit, format_node_queue
from node.workers.rules import is_on_worker_node
from workers.lending import forget_removed_guest_outputs, measure_all_guest_outputs
from workers.logs.retention import enforce_log_retention, remove_deployment_folder
from workers.results.conversion import convert_deployment_archives, list_unconverted_deployments
from workers.results.retention import (
    DISCARD_RESULTS_TASK,
    discard_bundles,
    expire_fetched_versions,
    forget_lost_archives,
    free_handed_over_versions,
    group_bundles,
    list_overdue_instances,
)
from workers.results.store import ResultsStore
from workers.runtime.pool import send_once
from workers.runtime.task_locks import remove_stale_task_locks, run_exclusively
from workers.volumes.folders import get_volume_folder


@shared_task(name=PURGE_TASK)
@run_exclusively
def purge_deployments() -> None:
    """Delete the rows and then the files of deleted deployments."""
    if _purge_with_files():
        forget_removed_guest_outputs(local_node())


def _purge_with_files() -> int:
    bundles = group_bundles(ResultsVersion.objects.filter(allocation__deployment__delete_wanted=True))
    purged = purge_deleted_deployments(remove_deployment_folder)
    discard_bundles(bundles)
    return purged


@shared_task(name=CLEAR_UPLOADS_TASK)
def clear_uploads(owner_folder: str) -> None:
    """Delete the unused uploads in an owner's store, which also has results."""
    if not ResultsStore(
        get_volume_folder(settings.DMS_HOME.root, owner_folder, FILES_VOLUME)
    ).clear_uploads():
        queue = format_node_queue(local_node().pk)
        enqueue_on_commit(CLEAR_UPLOADS_TASK, owner_folder, queue=queue, after_s=NUMBERS.files_lost_s)


@shared_task(name=DISCARD_RESULTS_TASK)
def discard_results(owner_key: str, digests: list[str], before: float) -> None:
    """Free the chunks of deleted versions. If this task is lost, the cleanup of the stores does it."""
    ResultsStore.for_owner(settings.DMS_HOME.root, owner_key).discard_unused(digests, before)


@shared_task(name=FREE_RESULTS_TASK)
def free_results() -> None:
    """Free this node's disk of the results that another node or site now has."""
    free_handed_over_versions()
    measure_all_guest_outputs(local_node())


@shared_task(name=LOG_CLEANUP_TASK)
@run_exclusively
def delete_expired_files() -> None:
    """Finish the removal of deleted deployments, remove old logs, results and lock files, and convert old results.

    Only the host node deletes rows. Each node finds the files of deleted deployments itself.
    """
    if not is_on_worker_node():
        _purge_with_files()
        expire_fetched_versions(timezone.now())
        forget_lost_archives()
        for key in list_overdue_instances(timezone.now()):
            send_once(KEEP_RESULTS, key, queue=NETWORK_QUEUE)
    enforce_log_retention(timezone.now())
    free_results()
    remove_stale_task_locks()
    for deployment_id in list_unconverted_deployments():
        convert_deployment_archives(deployment_id)
