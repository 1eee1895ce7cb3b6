"""The machines that could not start a job. The job tries others, and so do the other tasks of its array.

Only another try shows whether a failed start is the machine's fault. A launch that finds no other machine fails with
the cause of the start.
"""

from datetime import datetime, timedelta
from typing import Final, NamedTuple
from uuid import UUID

from django.db.models import Q
from django.utils import timezone

from capabilities.rules.refusal import Reason
from capabilities.rules.snapshot import read_once
from deployments.allocations.rules.start_faults import START_CAUSES
from deployments.models import Allocation, Deployment
from deployments.rules.failures import describe_cause
from deployments.rules.states import AllocationStatus, Desired
from deployments.services.timeline import load_last_start_time

# After this time a machine is asked again, because its owner may have repaired it.
AVOIDANCE: Final = timedelta(minutes=30)
_FAILED_START: Final = Q(status=AllocationStatus.FAILED, reason__in=START_CAUSES, started_at=None)


class FailedStart(NamedTuple):
    """An instance that has failed before its program ever ran."""

    key: str
    node_id: UUID
    peer_id: str
    cause: str
    ended_at: datetime
    desired: str


def list_failed_starts(deployment: Deployment) -> list[FailedStart]:
    """Return those of a deployment's desired version, since somebody last started it."""
    rows = deployment.instances.filter(_FAILED_START, version=deployment.version_id).exclude(ended_at=None)
    columns = rows.values_list("pk", "node", "node__peer_id", "reason", "ended_at", "desired")
    if not (starts := list(map(FailedStart._make, columns))):
        return []
    since = load_last_start_time(deployment)
    return [start for start in starts if start.ended_at >= since]


def explain_avoided_machines(deployment: Deployment, *, is_pinned: bool) -> dict[str, Reason]:
    """Return why machines get no bid request for a job, by their peer ids."""
    follows_array = deployment.is_array_task and not is_pinned
    causes = dict(_map_machines_failing_array(deployment.series)) if follows_array else {}
    since = timezone.now() - AVOIDANCE
    for start in list_failed_starts(deployment) if deployment.attempt else ():
        if start.desired == Desired.RETIRE and start.ended_at >= since:
            causes[start.peer_id] = start.cause
    return {
        peer_id: Reason("failed_start", f"it could not start this work ({describe_cause(cause)})")
        for peer_id, cause in causes.items()
    }


@read_once
def _map_machines_failing_array(series: str) -> dict[str, str]:
    """Return the cause for each machine that has lately started no task of an array, while others have."""
    since = timezone.now() - AVOIDANCE
    # Without the series in the query, it reads the few recent failures instead of all tasks of a long array.
    recent = Allocation.objects.filter(_FAILED_START, created_at__gte=since).order_by()
    failures = recent.values_list("deployment__series", "node__peer_id", "reason").distinct()
    causes = {peer_id: cause for other_series, peer_id, cause in failures if other_series == series}
    if not causes:
        return {}
    started = Allocation.objects.filter(deployment__series=series).exclude(started_at=None).order_by()
    working = set(started.exclude(ended_at__lt=since).values_list("node__peer_id", flat=True).distinct())
    return {peer_id: cause for peer_id, cause in causes.items() if working and peer_id not in working}
