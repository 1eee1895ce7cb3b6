"""Chooses the version of a job's results with which its next attempt continues."""

from typing import Final

from capabilities.rules.statements import Statement
from deployments.models import Allocation, ResultsVersion
from deployments.results.checkpoints import (
    build_incomplete_results_refusal,
    describe_continuation,
    fall_back_to_whole_version,
    find_saved_results,
    list_continuable_versions,
)
from deployments.results.retention import is_handed_over
from deployments.results.statements import ResultsLost
from deployments.rules.failures import WRITTEN_OFF, Cause
from workers.results.conversion import convert_archives
from workers.results.store import is_version_here

# After these ends, a job's newest results may never come. It continues with the newest that this site has.
RESULTS_LOST_CAUSES: Final = frozenset({Cause.ABANDONED, *WRITTEN_OFF, Cause.STOPPED_THERE})


def choose_checkpoint(instance: Allocation) -> tuple[str | None, Statement | None]:
    """Return the digest of an ended job's newest results, if it left any, and a note for its owner.

    Raise Refusal unless this site has all of them.
    """
    if instance.reason in RESULTS_LOST_CAUSES:
        return _choose_newest_whole_version(instance)
    fall_back_to_whole_version(instance)
    version = require_saved_version(instance)
    return version.digest if version else None, None


def require_saved_version(instance: Allocation) -> ResultsVersion | None:
    """Return the newest results that a job has left on its machine. Raise Refusal unless all are available."""
    convert_archives(instance)
    version = find_saved_results(instance)
    if version and (
        (losses := version.record.losses) or not (is_version_here(version) or is_handed_over(version))
    ):
        raise build_incomplete_results_refusal(instance, "; ".join(losses) or "they are no longer kept")
    return version


def _choose_newest_whole_version(instance: Allocation) -> tuple[str | None, Statement | None]:
    convert_archives(instance)
    for version in list_continuable_versions(instance):
        if version.record.losses or not is_version_here(version):
            continue
        return version.digest, describe_continuation(version)
    return None, ResultsLost(instance.node.name) if instance.started_at else None
