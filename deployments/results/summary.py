"""The summary of a job's results, with the age of this site's copy, for the card Results and the REST API."""

from dataclasses import dataclass
from datetime import datetime
from typing import Final

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from deployments.models import Allocation
from deployments.results.copies import (
    find_offline_results,
    select_copy_failures,
)
from deployments.results.job_results import JobResults
from deployments.results.listing import ResultFile, ResultsListing
from deployments.results.statements import ResultsCopyFailed
from deployments.results.versions import describe_awaited_results
from deployments.rules.states import ALLOCATION_TERMINAL
from deployments.uploads.services import get_results_source
from deployments.versions.selectors import load_version_allocations
from node.pages.rules.formats import format_time_span
from node.selectors import local_node

NEWEST_FILES: Final = 5


@dataclass(frozen=True, slots=True)
class CopyStatus:
    """When the job had the results that this site holds; None if it holds none. `reason` says why nothing is newer."""

    taken_at: datetime | None
    reason: str = ""


@dataclass(frozen=True, slots=True)
class ResultsSummary:
    """The newest of `total` files. `problem` says why they cannot be listed at the moment."""

    files: tuple[ResultFile, ...]
    total: int
    is_complete: bool
    is_from_copy: bool
    runs_here: bool
    problem: str
    copy: CopyStatus | None


def summarize_results(results: JobResults, limit: int = NEWEST_FILES) -> ResultsSummary:
    """Return the newest files and the status of the copy. This may wait for the job's machine."""
    problem = ""
    try:
        listing = results.list_files()
    except Refusal as refusal:
        listing, problem = ResultsListing(is_complete=False), refusal.detail
    allocation = results.allocation
    return ResultsSummary(
        files=listing.files[:limit],
        total=len(listing.files),
        is_complete=listing.is_complete,
        is_from_copy=results.saved is not None,
        runs_here=allocation.status == allocation.Status.RUNNING and allocation.node_id == local_node().pk,
        problem=problem,
        copy=load_copy_status(allocation) if allocation.parsed_spec.results else None,
    )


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
