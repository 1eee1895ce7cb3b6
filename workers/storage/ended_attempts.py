"""Takes what ended attempts have left to the site's storage. Worker nodes cannot open it, so the site asks them."""

import logging
from datetime import datetime, timedelta
from typing import Final

from django.db.models import QuerySet
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.rules.full_disk import require_free_disk
from capabilities.rules.refusal import Refusal
from deployments.models import Allocation, AllocationAttempt
from node.models import Node
from node.storage.selectors import find_current_storage
from node.workers.selectors import list_absence_reasons
from workers.executors.base import Cause
from workers.logs.storage import COPY_MARKER, PREFIX, get_allocation_log_folder
from workers.results.finding import has_pending_results
from workers.results.store import ResultsStore, is_version_here
from workers.runtime.task_locks import run_exclusively
from workers.storage import objects
from workers.storage.attempts import unpack_log, upload_attempt_files
from workers.streams.node import KeptLog, is_sibling_node, read_node_stream

logger = logging.getLogger(__name__)
DUE_MAX: Final = 1_000


def list_unstored_attempts() -> QuerySet[AllocationAttempt]:
    """Return the ended attempts on this site's nodes whose logs and results may be missing in the storage."""
    rows = AllocationAttempt.objects.filter(stored=False, ended_at__isnull=False).order_by()
    return rows.filter(allocation__node__site="", allocation__deployment__delete_wanted=False)


def list_allocations_to_store(now: datetime, limit: int | None = DUE_MAX) -> list[str]:
    """Return the allocations with such attempts, unless their nodes are away."""
    away = [key for key in Node.objects.values_list("pk", flat=True) if list_absence_reasons(key, now)]
    rows = list_unstored_attempts().exclude(allocation__node__in=away)
    return list(rows.values_list("allocation", flat=True).distinct()[:limit])


@run_exclusively
def store_if_due(allocation_id: str) -> None:
    """Store what an allocation has left, if the site has a storage. The sweep repeats what fails."""
    if find_current_storage() is not None:
        try:
            store_ended_attempts(allocation_id)
        except (Refusal, OSError) as error:
            logger.warning("storing what %s has left: %s", allocation_id, error)


def store_ended_attempts(allocation_id: str) -> None:
    """Store the logs and the results of an allocation's ended attempts. Raise Refusal."""
    rows = Allocation.objects.select_related("node__identity", "deployment")
    allocation = rows.filter(pk=allocation_id, deployment__delete_wanted=False).first()
    if allocation is None:
        return
    attempts, now = list(list_unstored_attempts().filter(allocation=allocation)), timezone.now()
    recent = now - timedelta(seconds=NUMBERS.remote_logs_late_s)
    done = []
    for attempt in attempts:
        has_log = not is_sibling_node(allocation.node) or _copy_log_from_node(allocation, attempt.number)
        # A node that was away keeps the log of an attempt that was written off only when it is back.
        may_arrive_later = attempt.cause == Cause.UNCONFIRMED and (attempt.ended_at or now) > recent
        if (has_log or not may_arrive_later) and not (
            attempt.number == allocation.attempt and has_pending_results(allocation, now)
        ):
            done.append(attempt.pk)
    upload_attempt_files(allocation)
    for version in filter(is_version_here, allocation.results_versions.filter(is_final=True)):
        ResultsStore.for_job(allocation).upload_to_site_storage(version.digest)
    AllocationAttempt.objects.filter(pk__in=done).update(stored=True)


def _copy_log_from_node(allocation: Allocation, attempt: int) -> bool:
    """Bring the log of an attempt from its node into the home; say whether there is one."""
    folder = get_allocation_log_folder(allocation) / f"{PREFIX}{attempt}"
    if (folder / COPY_MARKER).exists():
        return True
    require_free_disk()
    with objects.open_scratch_file() as file:
        file.writelines(read_node_stream(allocation.node, KeptLog(allocation.pk, attempt)))
        if not file.tell():
            return False
        unpack_log(file, folder)
    return True
