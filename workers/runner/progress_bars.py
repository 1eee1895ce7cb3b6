"""Finds the newest progress bar in the output of this node's tasks."""

import logging
from collections.abc import Iterable
from typing import Final

from django.utils import timezone

from deployments.ensemble.model import AllocationType
from deployments.jobs.progress_services import store_progress_bar
from deployments.jobs.rules.progress import find_newest_bar
from deployments.logs.rules.query import LogQuery
from deployments.logs.rules.text import LogPiece
from deployments.models import Allocation
from deployments.secrets.rules.masking import render_placeholders
from deployments.secrets.services import load_secret_masks
from workers.executors.base import ExecutorError
from workers.logs.excerpts import read_log_folder
from workers.logs.storage import get_attempt_folder, read_live_log

logger = logging.getLogger(__name__)
# Log files are read by their size. An engine's log can only be read by lines, each of which has at most 16 KiB.
LOG_END: Final = LogQuery(last_bytes=16_384, tail=20)


def sample_progress_bars(task_ids: list[str]) -> None:
    """Store the newest bar of each of these running tasks."""
    for task in Allocation.objects.filter(pk__in=task_ids).select_related("node__identity"):
        _store_newest_bar(task, read_live_log(task, LOG_END))


def store_final_progress_bar(allocation: Allocation) -> None:
    """Store the last bar of a task whose attempt has ended, from its stored log."""
    if allocation.type == AllocationType.TASK:
        _store_newest_bar(
            allocation, read_log_folder(get_attempt_folder(allocation, allocation.attempt), LOG_END)
        )


def _store_newest_bar(task: Allocation, log_end: Iterable[list[LogPiece]]) -> None:
    masked = render_placeholders(log_end, lambda: load_secret_masks(task))
    try:
        bar = find_newest_bar((piece for batch in masked for piece in batch), timezone.now())
    except (ExecutorError, OSError) as error:
        logger.debug("looking for a progress bar of %s: %s", task.pk, error)
        return
    if bar is not None:
        store_progress_bar(task, bar)
