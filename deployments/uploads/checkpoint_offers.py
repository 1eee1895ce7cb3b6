"""Chooses the whole version of an unfinished job's results that a client copies, to continue the job elsewhere."""

from dataclasses import dataclass

from django.utils import timezone

from deployments.models import Allocation
from deployments.results.checkpoints import list_continuable_versions
from deployments.results.copies import require_snapshot_access
from deployments.uploads.services import get_results_source, get_snapshot_source
from node.selectors import local_node


@dataclass(frozen=True, slots=True)
class CheckpointOffer:
    """A version, or why there is none. A job that has nothing to copy at the moment has no `problem`."""

    version: str | None = None
    age_s: float = 0.0
    is_awaited: bool = False
    problem: str = ""


def offer_checkpoint(allocation: Allocation, round_id: str) -> CheckpointOffer:
    """Return the snapshot of a round, or else the newest whole version that this site has. Raise Refusal.

    A job on another machine gets no snapshot here: it would replace the one that this site is copying.
    """
    if allocation.status == Allocation.Status.RUNNING and allocation.node_id == local_node().pk:
        require_snapshot_access(allocation, allocation.attempt)
        snapshot = get_snapshot_source().request(allocation, round_id)
        return CheckpointOffer(snapshot.bundle, is_awaited=snapshot.awaited, problem=snapshot.problem)
    for version in list_continuable_versions(allocation).exclude(digest=""):
        is_whole = any(version.places) and not version.record.losses
        if is_whole and get_results_source().open_by_digest(allocation, version.digest):
            return CheckpointOffer(
                version.digest, max(0.0, (timezone.now() - version.taken_at).total_seconds())
            )
    return CheckpointOffer()
