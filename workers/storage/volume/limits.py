"""Enforces the disk limit of allocations: warns near the limit, and ends the allocation above it.

The limit holds for what an allocation writes to its own disk and to its volumes together.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Final

from deployments.models import Allocation
from deployments.rules.events import EventKind, News
from deployments.rules.failures import format_disk_hint
from deployments.rules.limits import compute_resource_limits
from deployments.services.timeline import broadcast_deployment_change, record_timeline_event
from deployments.spec.ensemble.model import LIMIT
from node.machine.rules.quantities import format_byte_size
from node.machine.rules.resources import Resources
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


def warn_near_disk_limit(allocation: Allocation, used: int, granted: int, place: Callable[[], str]) -> None:
    """Write a line on the timeline when the allocation has just used 80 or 95 percent of its disk limit."""
    reached = [percent for percent in WARNED_AT if used * 100 >= granted * percent]
    if not reached or not granted:
        return
    notices = allocation.deployment.events.filter(kind=EventKind.NOTICE, allocation=allocation)
    if notices.filter(data__disk_percent__gte=reached[-1]).exists():
        return
    text = (
        f"{allocation} has used {format_byte_size(used)} of the "
        f"{format_byte_size(granted)} of disk that it may write"
    )
    advice = format_disk_hint(allocation.name)
    record_timeline_event(
        allocation.deployment,
        EventKind.NOTICE,
        f"{text}, most of it in {place()}; at the limit it ends. {advice[0].upper()}{advice[1:]}",
        allocation=allocation,
        news=News.LIMIT,
        disk_percent=reached[-1],
    )
    broadcast_deployment_change(allocation.deployment, [allocation.node_id])


def describe_largest_disk_use(allocation: Allocation, executor: Runtime, own_bytes: int) -> str:
    """Return where the allocation has written most: a volume, or a folder of its own disk."""
    volumes = {
        row.name: row.charges[allocation.pk]
        for row in Volume.objects.filter(node=allocation.node).exclude(charges={})
        if allocation.pk in row.charges
    }
    name = max(volumes, key=lambda volume_name: volumes[volume_name], default="")
    if name and volumes[name] >= own_bytes:
        where = _map_mount_destinations(allocation).get(name, "")
        return f"the volume {name}" + (f" ({where})" if where else "")
    folder = executor.find_fullest_folder(allocation.execution_id)
    return f"the folder {folder} of its own disk" if folder else "its own disk"


def _map_mount_destinations(allocation: Allocation) -> Mapping[str, str]:
    """Return where the allocation mounts its volumes, by their names."""
    return {volume.folder: volume.mount_destination for volume in allocation.parsed_spec.volumes}
