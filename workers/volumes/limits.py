"""Enforces the disk limit of allocations, and measures the pools on which jobs with the limit `free` draw.

The disk limit holds for what an allocation writes to its own disk and to its volumes together.

Stored results are in their owner's file store, which the ledger and the quota count as a volume.
"""

import shutil
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import Final, NamedTuple

from django.conf import settings
from django.db.models import Q, Sum

from capabilities.config.numbers import NUMBERS
from capabilities.models import Identity
from capabilities.rules.full_disk import find_engine_root
from capabilities.rules.statements import Statement
from deployments.allocations.selectors import load_last_disk_use
from deployments.allocations.services.kept_containers import list_startable_deployments
from deployments.ensemble.model import FREE, LIMIT
from deployments.models import Allocation, Contract
from deployments.results.retention import list_versions_to_keep
from deployments.rules.events import FIELD_MAX, News
from deployments.rules.limit_hints import SINGLE_TASK
from deployments.rules.limits import DiskPool, DiskUse, compute_resource_limits
from deployments.rules.states import ALLOCATION_TERMINAL
from deployments.services.timeline import broadcast_deployment_change, record_node_notice
from deployments.statements.service_notices import DiskNearlyFull, LargestDiskUse
from deployments.volumes.disk_limits import compute_unstored_share
from deployments.volumes.selectors import load_disk_quota
from node.machines.rules.quantities import format_byte_size
from node.machines.rules.resources import Resources
from node.machines.services.ledger import ledger
from node.models import Node, Reservation, Volume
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


class RealDisk(NamedTuple):
    """The free space of a file system, and how much of it is kept for the machine's owner."""

    free_bytes: int
    reserve_bytes: int

    @property
    def is_short(self) -> bool:
        """Whether half of the reserve is used up."""
        return self.free_bytes <= self.reserve_bytes // 2


def measure_real_disk() -> RealDisk:
    """Return the disk with the least space for jobs: that of the site's home, or that of the container engine."""
    home = settings.DMS_HOME.root
    disks = map(measure_disk_at, filter(None, (home, find_engine_root(home))))
    return min(disks, key=lambda disk: disk.free_bytes - disk.reserve_bytes)


def measure_disk_at(folder: Path) -> RealDisk:
    """Return the disk that has a folder."""
    usage = shutil.disk_usage(folder)
    share_bytes = usage.total * NUMBERS.disk_reserve_max_percent // 100
    return RealDisk(usage.free, min(NUMBERS.disk_reserve_bytes, share_bytes))


def measure_disk_pools(node: Node, uses: Mapping[Allocation, DiskUse], disk: RealDisk) -> list[DiskPool]:
    """Return the pools of the node's jobs, the real disk first. `uses` has all running allocations of the node."""
    view = ledger(node)
    pools = [
        DiskPool(
            f"the disk of {node.name}, which keeps {format_byte_size(disk.reserve_bytes)} free for its owner",
            disk.free_bytes - disk.reserve_bytes - sum(use.copy_bytes for use in uses.values()),
            {allocation.pk for allocation in uses},
        ),
        DiskPool.from_unreserved(
            f"the {format_byte_size(view.onboarded.disk_bytes)} that {node.name} offers",
            max(0, view.unused_disk_bytes),
            list(uses.values()),
        ),
    ]
    jobs = [allocation for allocation, use in uses.items() if use.uses_free_disk]
    for owner in {job.owner for job in jobs}:
        owned = [use for allocation, use in uses.items() if allocation.owner_id == owner.pk]
        for name, unreserved_bytes in iter_owner_limits(node, owner, view.onboarded):
            pools.append(DiskPool.from_unreserved(name, unreserved_bytes, owned))
    for contract in {job.contract for job in jobs if job.contract}:
        if limit := contract.paper.terms.resource_configuration.disk:
            covered = [use for allocation, use in uses.items() if allocation.contract_id == contract.pk]
            name = f"the {format_byte_size(limit.size)} of {contract}"
            unreserved_bytes = limit.size - _sum_contract_reservations(contract)
            unreserved_bytes -= _sum_excess_elsewhere(node, Q(contract=contract))
            unreserved_bytes -= _sum_contract_results(node, contract)
            pools.append(DiskPool.from_unreserved(name, unreserved_bytes, covered))
    return pools


def iter_owner_limits(
    node: Node, owner: Identity, offer: Resources, *, elsewhere_bytes: int = 0
) -> Iterator[tuple[str, int]]:
    """Yield the name of each limit of one owner, with the bytes that are neither reserved nor in volumes.

    `elsewhere_bytes`: what else on other nodes is to count against the quota.
    """
    used_bytes, quota_bytes = load_disk_quota(owner)
    if quota_bytes is not None:
        used_bytes += elsewhere_bytes + _sum_excess_elsewhere(node, Q(owner=owner))
        yield f"its owner's quota of {format_byte_size(quota_bytes)}", quota_bytes - used_bytes
    if percent := node.preferences.get("owner_share"):
        reserved = Reservation.objects.filter(node=node, owner=owner).aggregate(size=Sum("disk_bytes"))
        yield (
            f"the {percent:g} % of {node.name} that one owner may use",
            compute_unstored_share(node, owner, offer, percent) - (reserved["size"] or 0),
        )


def _sum_excess_elsewhere(node: Node, condition: Q) -> int:
    """Return what these jobs have written beyond their reservations on other nodes, which share a site-wide limit."""
    jobs = Allocation.objects.filter(
        condition, status=Allocation.Status.RUNNING, spec__resources__disk__limit=FREE
    )
    return sum(max(0, load_last_disk_use(job) - job.resources.disk_bytes) for job in jobs.exclude(node=node))


def _sum_contract_reservations(contract: Contract) -> int:
    active = Allocation.objects.filter(contract=contract).exclude(status__in=ALLOCATION_TERMINAL)
    return sum(Resources.parse(granted).disk_bytes for granted in active.values_list("granted", flat=True))


def _sum_contract_results(node: Node, contract: Contract) -> int:
    """Return the size of the results that the work of a contract has stored on the node."""
    versions = list_versions_to_keep(list_startable_deployments()).filter(
        allocation__node=node, allocation__contract=contract, is_final=True
    )
    return versions.aggregate(size=Sum("size_bytes"))["size"] or 0
