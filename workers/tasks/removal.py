"""Tasks that remove deleted deployments and old logs from the node that has their files. Safe to run twice."""

from __future__ import annotations

from celery import shared_task
from django.utils import timezone

from deployments.operations.cleanup.removal import purge_deleted_deployments
from node.selectors import local_node
from node.workers.rules import is_on_worker_node
from workers.runtime.task_locks import remove_stale_task_locks, run_exclusively
from workers.storage.files.guest_outputs import forget_removed_guest_outputs, measure_all_guest_outputs
from workers.storage.results.conversion import convert_deployment_archives, list_unconverted_deployments
from workers.streams.log.retention import enforce_log_retention, remove_deployment_folder


@shared_task
@run_exclusively
def take_away() -> None:
    """Delete the rows and then the files of deleted deployments."""
    if purge_deleted_deployments(remove_deployment_folder):
        forget_removed_guest_outputs(local_node())


@shared_task
@run_exclusively
def kept() -> None:
    """Finish the removal of deleted deployments, remove old logs and lock files, and convert old results.

    Only the host node deletes rows. Each node finds the files of deleted deployments itself.
    """
    if not is_on_worker_node():
        purge_deleted_deployments(remove_deployment_folder)
    enforce_log_retention(timezone.now())
    measure_all_guest_outputs(local_node())
    remove_stale_task_locks()
    for deployment_id in list_unconverted_deployments():
        convert_deployment_archives(deployment_id)
