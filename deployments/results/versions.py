"""Records the versions of a job's results, and finds them."""

from dataclasses import replace

from django.db import transaction
from django.db.models import QuerySet

from capabilities.rules.product import DMS
from deployments.models import Allocation, ResultsVersion
from deployments.results.rules.descriptions import AttemptResults
from deployments.results.statements import ResultsAwaitSpace, ResultsAwaitUpgrade, ResultsStored
from deployments.rules.events import EventKind
from deployments.services.timeline import record_timeline_event
from node.models import Peer


def list_job_versions(allocation: Allocation) -> QuerySet[ResultsVersion]:
    """Return the versions from all instances of an allocation, the newest first."""
    return ResultsVersion.objects.filter(
        allocation__deployment=allocation.deployment_id,
        allocation__ensemble_node=allocation.ensemble_node,
        allocation__name=allocation.name,
    )


def list_final_versions(allocation: Allocation) -> QuerySet[ResultsVersion]:
    """Return the versions that ended attempts have left, without those of a replaced instance's successors."""
    versions = list_job_versions(allocation).filter(is_final=True)
    return versions if allocation.current else versions.filter(attempt__lte=allocation.attempt)


def measure_newest_version(allocation: Allocation) -> int:
    """Return the size of the newest results that a job has left on the instance's machine, or 0."""
    versions = list_final_versions(allocation).filter(allocation__node=allocation.node_id).exclude(digest="")
    return versions.values_list("size_bytes", flat=True).first() or 0


def load_recorded_results(allocation: Allocation) -> AttemptResults:
    """Return which results the instance's last ended attempt has left."""
    version = allocation.results_versions.filter(is_final=True).first()
    return version.record if version else AttemptResults()


@transaction.atomic
def record_results(allocation: Allocation, left: AttemptResults, digest: str) -> ResultsVersion:
    """Store the version that the current attempt has left, and say so on the timeline. `digest` may be empty."""
    left = replace(left, attempt=allocation.attempt, paths=left.paths or allocation.parsed_spec.results)
    version, _ = ResultsVersion.objects.update_or_create(
        allocation=allocation,
        attempt=allocation.attempt,
        is_final=True,
        defaults={
            "digest": digest,
            "size_bytes": left.size,
            "paths": list(left.paths),
            "places": list(left.places),
            "omissions": [omission.document() for omission in left.omissions],
        },
    )
    event = ResultsStored(allocation.name, left.size, left.left_out)
    record_timeline_event(
        allocation.deployment, EventKind.RESULTS, event, allocation=allocation, **left.document()
    )
    return version


def describe_awaited_results(allocation: Allocation) -> str:
    """Return why the results of an ended allocation are not here yet."""
    on_their_way = f"the results of {allocation.name} are still on their way to this site"
    return describe_results_obstacle(allocation) or on_their_way


def describe_results_obstacle(allocation: Allocation) -> str:
    """Return what keeps the results of an ended allocation from coming; empty if nothing is known."""
    peer = Peer.objects.filter(did=allocation.node.site).first() if allocation.node.site else None
    if peer is not None and peer.release_refusal:
        return str(ResultsAwaitUpgrade(allocation.name, allocation.node.name))
    if peer is not None and peer.state == "unreachable":
        return (
            f"the results of {allocation.name} are on {peer}, which this site cannot reach at the moment; "
            f"{DMS} doctor says why"
        )
    return find_space_notice(allocation)


def find_space_notice(allocation: Allocation) -> str:
    """Return the sentence that this site has had no space for the results of an ended allocation; empty if none."""
    notices = allocation.events.filter(kind=EventKind.NOTICE, code=ResultsAwaitSpace.code)
    notice = notices.filter(at__gte=allocation.end_known_at or allocation.created_at).last()
    return str(notice.statement) if notice else ""
