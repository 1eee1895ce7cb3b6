"""The place to which an upload writes, and the limits that hold there."""

import posixpath
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from typing import Final

from django.conf import settings
from django.db.models import Q

from capabilities.config.numbers import NUMBERS
from capabilities.rules.full_disk import measure_free_bytes
from deployments.allocations.selectors import load_last_disk_use
from deployments.models import Allocation
from deployments.rules.states import ALLOCATION_TERMINAL
from deployments.volumes.disk_limits import DiskLimit, list_owner_limits
from node.machines.rules.quantities import format_byte_size
from node.machines.services.ledger import ledger
from node.models import Node, Volume
from node.selectors import find_onboarded_resources
from node.volumes.services import sum_charges_by_allocation
from workers.browse.space import UNLIMITED
from workers.executors.base import ExecutorError
from workers.runner.disks import compute_offered_disk, measure_disk
from workers.uploads.reservation.store import find_unmeasured_volumes
from workers.volumes.folders import get_volume_folder
from workers.volumes.limits import compute_allocation_limits
from workers.volumes.services import VOLUME_METER, list_charged_volumes

DISK_LIMIT_HINT: Final = "delete files, or deploy it again with a larger resources.disk.size"
# Uploads leave a workload a hundredth of its limit, and at most so much. Else its next write would end it.
HEADROOM_MAX_BYTES: Final = 64 << 20
NO_LIMIT: Final = DiskLimit(UNLIMITED, "", "")


@dataclass(slots=True)
class UploadTarget:
    """A volume, the own disk of an allocation, or a volume that is reached through an allocation."""

    node: Node
    allocation_id: str = ""
    volume_id: int | None = None
    _slow_volumes: set[int] = field(default_factory=set, init=False)

    def list_mounts(self) -> dict[str, UploadTarget]:
        """Return the writable volumes of the allocation, by their paths in it."""
        if not self.allocation_id:
            return {}
        allocation = Allocation.objects.get(pk=self.allocation_id)
        mounts = {}
        for volume in list_charged_volumes(allocation):
            paths = [
                item.mount_destination
                for item in allocation.parsed_spec.volumes
                if item.folder == volume.name
            ]
            for path in filter(None, paths or [volume.destination]):
                mounts[posixpath.normpath(path)] = UploadTarget(self.node, self.allocation_id, volume.pk)
        return mounts

    def measure_volumes(self, *, thorough: bool = False) -> None:
        """Update the sizes on which the limits depend. Only a `thorough` measurement waits for large volumes."""
        volumes = {row.pk: row for writer in self._list_writers() for row in list_charged_volumes(writer)}
        if volume := self._load_volume():
            volumes[volume.pk] = volume
            if thorough:  # they share the quota
                volumes |= Volume.objects.filter(node=self.node, owner=volume.owner).in_bulk(
                    find_unmeasured_volumes()
                )
        for row in volumes.values():
            if len(row.charges) > 1:
                continue  # only the worker knows which of several allocations has written
            if thorough:
                VOLUME_METER.measure(row)
            elif row.incoming_at or row.pk in self._slow_volumes:
                continue  # a service that moves is down while its last pass waits
            elif not VOLUME_METER.measure(row, within_s=NUMBERS.volume_walk_s):
                self._slow_volumes.add(row.pk)

    def read_limits(self) -> list[DiskLimit]:
        """Return what each limit leaves. The growth of a volume counts against all who may write to it."""
        charges = sum_charges_by_allocation(self.node)
        usage = {writer: _read_usage(writer, charges.get(writer.pk, 0)) for writer in self._list_writers()}
        limits = [NO_LIMIT, *self._read_offer_limit(usage)]
        for writer, used in usage.items():
            left = max(0, _subtract_headroom(compute_allocation_limits(writer).disk_bytes) - used)
            reason = f"the disk limit of {writer.name} leaves space for {format_byte_size(left)}; {DISK_LIMIT_HINT}"
            limits.append(DiskLimit(left, reason, f"allocation:{writer.pk}"))
        if volume := self._load_volume():
            if not usage:
                limits += list_owner_limits(self.node, volume.owner)
            if (
                free := measure_free_bytes(
                    get_volume_folder(settings.DMS_HOME.root, volume.folder, volume.name)
                )
            ) is not None:
                left = max(0, free - NUMBERS.home_min_free_bytes)
                reason = f"the disk of {self.node.name} has space for {format_byte_size(left)}"
                limits.append(DiskLimit(left, reason, f"disk:{self.node.pk}"))
        return limits

    def _read_offer_limit(self, usage: Mapping[Allocation, int]) -> Iterator[DiskLimit]:
        """Yield what is left before `evict_for_disk_pressure` ends an allocation that uses more than it reserved."""
        if find_onboarded_resources(self.node) is None or (
            usage and not any(map(_may_exceed_reservation, usage))
        ):
            return
        running = self._list_running()
        if not any(map(_may_exceed_reservation, running)):
            return
        used = sum(usage[row] if row in usage else load_last_disk_use(row) for row in running)
        promised = min((writer.resources.disk_bytes - size for writer, size in usage.items()), default=0)
        left = max(0, promised, _subtract_headroom(compute_offered_disk(ledger(self.node))) - used)
        reason = f"the work on {self.node.name} leaves space for {format_byte_size(left)}"
        yield DiskLimit(left, reason, f"offer:{self.node.pk}")

    def _load_volume(self) -> Volume | None:
        return Volume.objects.filter(pk=self.volume_id).first() if self.volume_id else None

    def _list_running(self) -> list[Allocation]:
        return list(
            Allocation.objects.select_related("node").filter(node=self.node, status=Allocation.Status.RUNNING)
        )

    def _list_writers(self) -> list[Allocation]:
        writers = Q(pk=self.allocation_id)
        if volume := self._load_volume():
            writers |= Q(pk__in=list(volume.charges))
        return list(
            Allocation.objects.select_related("node__identity")
            .filter(writers)
            .exclude(status__in=ALLOCATION_TERMINAL)
        )


def _may_exceed_reservation(allocation: Allocation) -> bool:
    return compute_allocation_limits(allocation).disk_bytes > allocation.resources.disk_bytes


def _subtract_headroom(limit: int) -> int:
    return limit - min(limit // 100, HEADROOM_MAX_BYTES)


def _read_usage(allocation: Allocation, in_volumes: int) -> int:
    if not allocation.execution_id:
        return in_volumes
    try:
        return measure_disk(allocation, in_volumes)
    except ExecutorError:  # a volume takes files also while the engine is down
        return max(in_volumes, load_last_disk_use(allocation))
