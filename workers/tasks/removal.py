"""Tasks that remove deleted deployments and old logs from the node that has their files. Safe to run twice."""

from __future__ import annotations

from celery import shared_task
from django.utils import timezone

from deployments.removal import take_away as rows_take_away
from node.workers.rules import is_on_worker_node
from workers.runtime.alone import alone, leftovers_remove
from workers.streams.log.retention import folder_remove, sweep


@shared_task
@alone
def take_away() -> None:
    """Delete the rows and then the files of deleted deployments."""
    rows_take_away(folder_remove)


@shared_task
@alone
def kept() -> None:
    """Finish the removal of deleted deployments, and remove old logs and lock files.

    Only the host node deletes rows. Each node finds the files of deleted deployments itself.
    """
    if not is_on_worker_node():
        rows_take_away(folder_remove)
    sweep(timezone.now())
    leftovers_remove()
