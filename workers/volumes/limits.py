"""Enforces the disk limit of allocations: warns near the limit, and ends the allocation above it.

The limit holds for what an allocation writes to its own disk and to its volumes together.
"""

from collections.abc import Callable, Mapping
from typing import Final

from capabilities.rules.statements import Statement
from deployments.ensemble.model import LIMIT
from deployments.models import Allocation
from deployments.rules.events import FIELD_MAX, News
from deployments.rules.limit_hints import SINGLE_TASK
from deployments.rules.limits import compute_resource_limits
from deployments.services.timeline import broadcast_deployment_change, record_node_notice
from deployments.statements.service_notices import DiskNearlyFull, LargestDiskUse
from node.machines.rules.resources import Resources
from node.models import Volume
from node.selectors import find_onboarded_resources
from workers.executors.base import Runtime

# The timeline gets a line for each of these percentages, once.
WARNED_AT: Final = (80, 95)


def compute_allocation_limits(allocation: Allocation) -> Resources:
    """Return what the allocation may use. Only limits need the node's offer, so others cost no query."""
    details, granted = allocation.parsed_spec.resources.details, allocation.resources
    if not any(LIMIT in part for part in details.values()):
        return granted
    return compute_resource_limits(details, granted, find_onboarded_resources(allocation.node) or granted)


def is_near_limit(used: int, limit: int) -> bool:
    """Return whether an amount has reached the first percentage of its limit at which there is a warning."""
    return used * 100 >= limit * WARNED_AT[0]


def warn_near_disk_limit(
    allocation: Allocation,
    used: int,
    limit: int,
    *,
    place: Callable[[], LargestDiskUse] | None = None,
    limited_by: str = "",
) -> None:
    """Write a line on the timeline when the allocation has just used 80 or 95 percent of its disk limit.

    `place` says where most of its files are. `limited_by` names the cause of a limit that its owner has not chosen.
    """
    percent = _find_warning_percentage(used, limit)
    if not percent or allocation.events.filter(data__disk_percent__gte=percent).exists():
        return
    warning = DiskNearlyFull(
        service=allocation.name,
        deployment_id=allocation.deployment_id,
        used_bytes=used,
        limit_bytes=limit,
        is_run=str(allocation) == SINGLE_TASK,
        pool=limited_by,
        largest_use=place() if place else None,
    )
    _record_warning(allocation, warning, disk_percent=percent)


def _find_warning_percentage(used: int, limit: int) -> int:
    """Return the highest percentage in `WARNED_AT` that is reached, or 0."""
    return max((step for step in WARNED_AT if limit and used * 100 >= limit * step), default=0)


def _record_warning(allocation: Allocation, warning: Statement, **fields: int) -> None:
    record_node_notice(allocation, warning, news=News.LIMIT, **fields)
    broadcast_deployment_change(allocation.deployment, [allocation.node_id])


def find_largest_disk_use(allocation: Allocation, executor: Runtime, own_bytes: int) -> LargestDiskUse:
    """Return where the allocation has written most: a volume, or a folder of its own disk."""
    volumes = {
        row.name: row.charges[allocation.pk]
        for row in Volume.objects.filter(node=allocation.node).exclude(charges={})
        if allocation.pk in row.charges and not row.is_job_cache
    }
    name = max(volumes, key=lambda volume_name: volumes[volume_name], default="")
    if name and volumes[name] >= own_bytes:
        return LargestDiskUse(volume=name, path=_map_mount_destinations(allocation).get(name, ""))
    return LargestDiskUse(path=executor.find_fullest_folder(allocation.execution_id)[:FIELD_MAX])


def _map_mount_destinations(allocation: Allocation) -> Mapping[str, str]:
    """Return where the allocation mounts its volumes, by their names."""
    return {volume.folder: volume.mount_destination for volume in allocation.parsed_spec.volumes}
