"""Measures the pools on which jobs with the disk limit `free` draw. `deployments.rules.free_disk` explains them.

Snapshots of results are in their owner's file store, which the ledger and the quota count as a volume.
"""

from __future__ import annotations

import shutil
from collections import Counter
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import NamedTuple

from django.conf import settings
from django.db.models import Q, Sum

from capabilities.config.numbers import NUMBERS
from capabilities.models import Identity
from capabilities.rules.full_disk import find_engine_root
from deployments.lifecycle.allocation.selectors import load_last_disk_use
from deployments.models import Allocation, Contract
from deployments.rules.free_disk import DiskPool, DiskUse
from deployments.rules.states import ALLOCATION_TERMINAL
from deployments.spec.ensemble.model import FREE
from deployments.storage.volume.disk_limits import compute_unstored_share
from deployments.storage.volume.selectors import load_disk_quota
from node.machine.rules.quantities import format_byte_size
from node.machine.rules.resources import Resources
from node.machine.services.ledger import ledger
from node.models import GuestOutput, Node, Reservation
from workers.storage.files.stored_results import sum_archive_bytes_by_deployment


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
    archives_by_owner, archives_by_contract = _sum_archive_bytes(node)
    view = ledger(node)
    # The pool subtracts all archives as they are on the disk now, so those in the ledger must not count again.
    in_ledger = GuestOutput.objects.filter(node=node).aggregate(size=Sum("results_bytes"))["size"] or 0
    pools = [
        DiskPool(
            f"the disk of {node.name}, which keeps {format_byte_size(disk.reserve_bytes)} free for its owner",
            disk.free_bytes - disk.reserve_bytes - sum(use.copy_bytes for use in uses.values()),
            {allocation.pk for allocation in uses},
        ),
        _build_pool(
            f"the {format_byte_size(view.onboarded.disk_bytes)} that {node.name} offers",
            max(0, view.unused_disk_bytes + in_ledger),
            archives_by_owner.total(),
            list(uses.values()),
        ),
    ]
    jobs = [allocation for allocation, use in uses.items() if use.uses_free_disk]
    for owner in {job.owner for job in jobs}:
        owned = [use for allocation, use in uses.items() if allocation.owner_id == owner.pk]
        for name, unreserved_bytes in iter_owner_limits(node, owner, view.onboarded):
            pools.append(_build_pool(name, unreserved_bytes, archives_by_owner[owner.pk], owned))
    for contract in {job.contract for job in jobs if job.contract}:
        if limit := contract.paper.terms.resource_configuration.disk:
            covered = [use for allocation, use in uses.items() if allocation.contract_id == contract.pk]
            name = f"the {format_byte_size(limit.size)} of {contract}"
            unreserved_bytes = limit.size - _sum_contract_reservations(contract)
            unreserved_bytes -= _sum_excess_elsewhere(node, Q(contract=contract))
            pools.append(_build_pool(name, unreserved_bytes, archives_by_contract[contract.pk], covered))
    return pools


def _build_pool(name: str, unreserved_bytes: int, archive_bytes: int, uses: list[DiskUse]) -> DiskPool:
    if archive_bytes:
        name += f" (stored results take {format_byte_size(archive_bytes)})"
    return DiskPool.from_unreserved(name, unreserved_bytes - archive_bytes, uses)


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


def _sum_archive_bytes(node: Node) -> tuple[Counter[int], Counter[str | None]]:
    """Return the size of the stored results of work that ran on the node, by owner and by contract."""
    sizes = sum_archive_bytes_by_deployment()
    by_owner: Counter[int] = Counter()
    by_contract: Counter[str | None] = Counter()
    rows = Allocation.objects.filter(node=node).values_list("deployment", "owner", "contract")
    for deployment_id, owner_id, contract_id in rows if sizes else ():
        size = sizes.pop(deployment_id, 0)
        by_owner[owner_id] += size
        by_contract[contract_id] += size
    return by_owner, by_contract
