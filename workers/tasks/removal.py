"""Tasks that remove deleted deployments and old logs from the node that has their files. Safe to run twice."""

from __future__ import annotations

from celery import shared_task
from django.utils import timezone

from deployments.operations.cleanup.removal import purge_deleted_deployments
from node.workers.rules import is_on_worker_node
from workers.runtime.alone import alone, leftovers_remove
from workers.streams.log.retention import folder_remove, sweep


@shared_task
@alone
def take_away() -> None:
    """Delete the rows and then the files of deleted deployments."""
    purge_deleted_deployments(folder_remove)


@shared_task
@alone
def kept() -> None:
    """Finish the removal of deleted deployments, and remove old logs and lock files.

    Only the host node deletes rows. Each node finds the files of deleted deployments itself.
    """
    if not is_on_worker_node():
        purge_deleted_deployments(folder_remove)
    sweep(timezone.now())
    leftovers_remove()
