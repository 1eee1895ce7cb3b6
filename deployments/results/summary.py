"""The summary of a job's results, for the card Results and the REST API."""

from dataclasses import dataclass
from typing import Final

from capabilities.rules.refusal import Refusal
from deployments.results.copy_status import CopyStatus, load_copy_status
from deployments.results.job_results import JobResults
from deployments.results.listing import ResultFile, ResultsListing
from node.selectors import local_node

NEWEST_FILES: Final = 5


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
