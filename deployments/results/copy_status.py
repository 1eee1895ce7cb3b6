"""The age of this site's copy of a job's results, or the reason why there is none."""

from dataclasses import dataclass
from datetime import datetime

from capabilities.config.numbers import NUMBERS
from deployments.models import Allocation
from deployments.results.copies import (
    find_offline_results,
    select_copy_failures,
)
from deployments.results.statements import ResultsCopyFailed
from deployments.results.versions import describe_awaited_results
from deployments.rules.states import ALLOCATION_TERMINAL
from deployments.uploads.services import get_results_source
from deployments.versions.selectors import load_version_allocations
from node.pages.rules.formats import format_time_span
from node.selectors import local_node


@dataclass(frozen=True, slots=True)
class CopyStatus:
    """When the job had the results that this site holds; None if it holds none. `reason` says why nothing is newer."""

    taken_at: datetime | None
    reason: str = ""


def load_copy_status(allocation: Allocation) -> CopyStatus | None:
    """Return the status of the copy, or None if none is needed: the job runs here, or its final results are here."""
    if allocation.node_id == local_node().pk or allocation.deployment.site:
        return None
    has_ended = allocation.status in ALLOCATION_TERMINAL
    is_awaited = has_ended and get_results_source().awaited(allocation)
    saved = find_offline_results(allocation, is_unreachable=True)
    taken_at = saved.reader.version.taken_at if saved else None
    if is_awaited:
        reason = describe_awaited_results(allocation)
        return CopyStatus(taken_at, f"{reason[0].upper()}{reason[1:]}.")
    if has_ended:
        return CopyStatus(taken_at) if saved else None
    reason = _explain_missing_copies(allocation)
    if not (reason or saved):
        reason = f"The results are copied about every {format_time_span(NUMBERS.results_copy_s)} while the job runs."
    return CopyStatus(taken_at, reason)


def _explain_missing_copies(allocation: Allocation) -> str:
    """Return why no copies are taken, or an empty text if they are."""
    if not load_version_allocations(allocation.version_id)[allocation.name].resumes_from_results:
        return "This job cannot continue from a copy, so its results come when it ends."
    failure = select_copy_failures(allocation).last()
    if failure and isinstance(failure.statement, ResultsCopyFailed):
        return f"The last copy failed: {failure.statement.refusal}."
    return ""
