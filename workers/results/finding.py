"""Finds the version of an allocation's results that people get, and says whether it is still on its way."""

from datetime import datetime, timedelta

from capabilities.config.numbers import NUMBERS
from deployments.models import Allocation, ResultsVersion
from deployments.remote.services.routing import load_allocation_site
from deployments.results.retention import is_handed_over
from deployments.results.versions import list_final_versions, list_job_versions
from deployments.rules import states
from workers.results.conversion import convert_archives
from workers.results.store import is_version_here
from workers.streams.node import is_sibling_node


def find_final_results(allocation: Allocation) -> ResultsVersion | None:
    """Return the results of the newest ended attempt that this node has. Raise Refusal."""
    convert_archives(allocation)
    return next(filter(is_version_here, list_final_versions(allocation)), None)


def find_attempt_results(allocation: Allocation, attempt: int) -> ResultsVersion | None:
    """Return the results of one attempt of any instance of the allocation, if this node has them. Raise Refusal."""
    convert_archives(allocation)
    return next(
        filter(is_version_here, list_job_versions(allocation).filter(is_final=True, attempt=attempt)), None
    )


def find_newest_version(allocation: Allocation) -> ResultsVersion | None:
    """Return the newest results that this node has, which may be a copy from while the job ran."""
    return next(
        filter(is_version_here, list_job_versions(allocation).filter(attempt__lte=allocation.attempt)), None
    )


def has_pending_results(allocation: Allocation, now: datetime) -> bool:
    """Say whether the results of an allocation on another node or site are on their way, and worth waiting for."""
    is_late = (allocation.end_known_at or now) < now - timedelta(seconds=NUMBERS.results_late_s)
    return (not is_late or bool(allocation.checkpoint_due)) and has_results_elsewhere(allocation)


def has_results_elsewhere(allocation: Allocation) -> bool:
    """Say whether the last results of an ended allocation are only on another node or site."""
    if (
        not allocation.parsed_spec.results
        or not allocation.attempt
        or allocation.status not in states.ALLOCATION_TERMINAL
    ):
        return False
    if load_allocation_site(allocation):
        return not allocation.results_versions.filter(is_final=True, attempt=allocation.attempt).exists()
    return is_sibling_node(allocation.node) and find_version_on_worker(allocation) is not None


def find_version_on_worker(allocation: Allocation) -> ResultsVersion | None:
    """Return the newest version that a worker node has stored, unless this node has or had it."""
    version = allocation.results_versions.filter(is_final=True).exclude(digest="").first()
    if version is None or is_version_here(version) or version.is_collected or is_handed_over(version):
        return None
    return version
