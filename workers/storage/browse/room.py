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
from workers.storage.browse.unpacker import Room
from workers.storage.volume.limits import most_of

RAISE: Final = "delete files, or deploy it again with a larger resources.disk.size"


def room_in(allocation: Allocation) -> Room:
    """Return how many bytes an allocation may still write, by its disk limit and its last measured use."""
    allocation = Allocation.objects.select_related("node").get(pk=allocation.pk)  # with its long column
    most = most_of(allocation).disk_bytes
    sample = allocation.samples.filter(attempt=allocation.attempt).order_by("-at").first()
    left = max(0, most - ((sample.disk_used_bytes or 0) if sample else 0))
    return left, f"the disk limit of {allocation} leaves room for {show_bytes(left)}; {RAISE}"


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
