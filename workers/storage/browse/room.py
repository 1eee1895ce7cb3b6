"""How much an upload may write, so that it neither ends a workload nor fills a disk."""

from __future__ import annotations

from pathlib import Path
from typing import Final

from capabilities.rules.full_disk import free_bytes
from capabilities.rules.numbers import NUMBERS
from deployments.models import Allocation
from deployments.storage.volume.room import rooms_on
from node.machine.rules.quantities import show_bytes
from node.models import Volume
from node.volume.services import charges_on
from workers.executors.base import ExecutorError
from workers.runner.request import executor_of
from workers.storage.browse.unpacker import Room
from workers.storage.volume.limits import most_of

RAISE: Final = "delete files, or deploy it again with a larger resources.disk.size"


def room_in(allocation: Allocation) -> Room:
    """Return how many bytes an allocation may still write within its disk limit."""
    # The caller's row lacks the long column.
    allocation = Allocation.objects.select_related("node__identity").get(pk=allocation.pk)
    left = max(0, most_of(allocation).disk_bytes - _used_bytes(allocation))
    return left, f"the disk limit of {allocation} leaves room for {show_bytes(left)}; {RAISE}"


def _used_bytes(allocation: Allocation) -> int:
    """Measure the allocation's own disk now, because its last sample may be older than the previous upload."""
    try:
        own = executor_of(allocation).disk_used_bytes(allocation.execution_id)
    except ExecutorError:  # a volume takes files also while the engine is down
        sample = allocation.samples.filter(attempt=allocation.attempt).order_by("-at").first()
        return (sample.disk_used_bytes or 0) if sample else 0
    return own + charges_on(allocation.node).get(allocation.pk, 0)


def room_of(volume: Volume, folder: Path) -> Room:
    """Return the free space in a volume. Its growth counts against the allocations that may write to it."""
    rooms: list[Room] = []
    if writers := Allocation.objects.filter(pk__in=volume.charges, status=Allocation.Status.RUNNING):
        rooms += [room_in(one) for one in writers]
    else:
        rooms += rooms_on(volume.node, volume.owner)
    free = free_bytes(folder)
    if free is not None:
        left = max(0, free - NUMBERS.home_min_free_bytes)
        rooms.append((left, f"the disk of {volume.node.name} has room for {show_bytes(left)}"))
    return min(rooms, default=(1 << 62, ""))
