"""Limits on memory and disk beyond a reservation, and which workloads end when a machine runs out.

A limit is an amount, or `offer` for everything that the node offers. Without a limit a workload gets what it reserves.
The disk limit `free` is at most the offer, too; it narrows while the workload runs.

Jobs with that limit draw on several *pools* at once, such as the node's offer and their owner's quota. The emptiest
pool is the limit.
"""

from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

from capabilities.config.numbers import NUMBERS
from deployments.ensemble.model import FREE, LIMIT, OFFER
from node.machines.rules.quantities import format_byte_size, parse_centicores
from node.machines.rules.resources import Resources


def compute_resource_limits(
    details: Mapping[str, Mapping[str, Any]], reserved: Resources, offered: Resources
) -> Resources:
    """Return what an allocation may use. `details` has the optional members of its cpu, ram and disk."""

    def resolve_limit(part: str, own: int, whole: int) -> int:
        limit = details.get(part, {}).get(LIMIT)
        if limit is None:
            return own
        if limit in (OFFER, FREE):
            return max(own, whole)
        return max(own, min(parse_centicores(limit) if part == "cpu" else int(limit), whole))

    return Resources(
        resolve_limit("cpu", reserved.cpu_centicores, offered.cpu_centicores),
        resolve_limit("ram", reserved.ram_bytes, offered.ram_bytes),
        resolve_limit("disk", reserved.disk_bytes, offered.disk_bytes),
    )


def compute_overuse[Workload](
    used: Mapping[Workload, int], reserved: Mapping[Workload, int]
) -> dict[Workload, int]:
    """Return the workloads that use more than they reserve, each with the part beyond."""
    return {name: amount - reserved[name] for name, amount in used.items() if amount > reserved[name]}


def choose_overusers_to_stop[Workload](
    used: Mapping[Workload, int], reserved: Mapping[Workload, int], offered: int
) -> list[Workload]:
    """Return which workloads must end, because all together use more than `offered`; the furthest over first.

    One that uses at most what it reserves never ends for others.
    """
    overuse = compute_overuse(used, reserved)
    excess, victims = sum(used.values()) - offered, []
    for name in sorted(overuse, key=lambda name: -overuse[name]):
        if excess <= 0:
            break
        victims.append(name)
        excess -= used[name]
    return victims


def compute_oom_score(reserved: int, limit: int, total: int) -> int:
    """Return how early the kernel ends a workload when the machine itself runs out of memory, up to 999.

    The kernel ends the process with the most memory, and adds this in thousandths of the machine's. So among the
    workloads that may use more than they reserve, the one furthest over goes first, and before any that may not.
    Each goes before the site and the engine.
    """
    minimum = NUMBERS.workload_oom_score
    return (
        minimum
        if limit <= reserved or not total
        else min(999, max(minimum + 1, 1000 - 1000 * reserved // total))
    )


def describe_overuse_stop(all_together: str, used: int, reserved: int) -> str:
    """Return the sentence for one that `choose_overusers_to_stop` names.

    `all_together`: the predicate of all workloads.
    """
    return (
        f"all workloads together {all_together} that the machine offers, and this one was furthest over its "
        f"{format_byte_size(reserved)}: {format_byte_size(used)}"
    )


@dataclass(frozen=True, slots=True)
class DiskUse:
    """The disk of one running allocation.

    `results_bytes` is the size of its results now, and `stored_bytes` that of the results of its previous attempt.
    `cache_bytes` is the part of `used_bytes` that stands for its cache.
    """

    allocation_id: str
    reserved_bytes: int
    used_bytes: int
    uses_free_disk: bool = False
    results_bytes: int = 0
    stored_bytes: int = 0
    cache_bytes: int = 0

    @property
    def copy_bytes(self) -> int:
        """The space that must stay free for copies of its results.

        The end of an attempt copies them into the store. The next attempt copies them back, and stores a version of
        its own while the earlier one still exists.
        """
        return self.results_bytes + max(0, self.results_bytes - self.stored_bytes)

    @property
    def excess_bytes(self) -> int:
        """The space that it needs beyond its reservation."""
        return max(0, self.used_bytes + self.copy_bytes - self.reserved_bytes)


@dataclass(frozen=True, slots=True)
class DiskPool:
    """Space that some allocations share. `left_bytes` is negative if they need more than there is."""

    name: str
    left_bytes: int
    allocation_ids: Collection[str]

    @classmethod
    def from_unreserved(cls, name: str, unreserved_bytes: int, uses: Sequence[DiskUse]) -> DiskPool:
        """Return the pool in which `uses` take what they need beyond their reservations."""
        left_bytes = unreserved_bytes - sum(use.excess_bytes for use in uses)
        return cls(name, left_bytes, {use.allocation_id for use in uses})


@dataclass(frozen=True, slots=True)
class CacheSize:
    """A cache that no job uses."""

    volume_id: int
    owner_id: int | None
    used_bytes: int


@dataclass(frozen=True, slots=True)
class Shortage:
    """The bytes by which a limit is exceeded, if they are positive. A limit without an owner holds for all."""

    missing_bytes: int
    owner_id: int | None = None


def add_cache_to_uses(cache_bytes: int, uses: Sequence[DiskUse]) -> list[DiskUse]:
    """Return the disks of the jobs that share a cache, with what their reservations leave uncovered of it.

    That part is free disk. If some of the jobs have asked for free disk, the others do not answer for it.
    """
    unused_bytes = [max(0, use.reserved_bytes - use.used_bytes) for use in uses]
    uncovered_bytes = cache_bytes - sum(unused_bytes)
    if uncovered_bytes <= 0:
        return list(uses)
    payers = [use for use in uses if use.uses_free_disk] or uses
    charged = []
    for use, covered_bytes in zip(uses, unused_bytes, strict=True):
        part_bytes = covered_bytes + (-(-uncovered_bytes // len(payers)) if use in payers else 0)
        charged.append(
            replace(
                use,
                used_bytes=use.used_bytes + part_bytes,
                cache_bytes=part_bytes,
                uses_free_disk=use in payers,
            )
        )
    return charged


def choose_caches_to_clear(caches: Sequence[CacheSize], shortages: Iterable[Shortage]) -> list[CacheSize]:
    """Return the first of the caches whose space ends each shortage, as far as they can."""
    chosen: list[CacheSize] = []
    for shortage in shortages:
        counted = [cache for cache in caches if shortage.owner_id in (None, cache.owner_id)]
        missing_bytes = shortage.missing_bytes - sum(cache.used_bytes for cache in counted if cache in chosen)
        for cache in counted:
            if missing_bytes > 0 and cache not in chosen:
                chosen.append(cache)
                missing_bytes -= cache.used_bytes
    return chosen


def find_emptiest_pool(use: DiskUse, pools: Iterable[DiskPool]) -> DiskPool:
    """Return the pool that limits an allocation."""
    return min(
        (pool for pool in pools if use.allocation_id in pool.allocation_ids), key=lambda pool: pool.left_bytes
    )


def estimate_disk_limit(use: DiskUse, pool: DiskPool) -> int:
    """Return how much an allocation may write in all, if its results keep their share of it."""
    needed_bytes = use.used_bytes + use.copy_bytes
    return max(use.reserved_bytes, use.used_bytes * (needed_bytes + pool.left_bytes) // max(1, needed_bytes))


def choose_jobs_to_stop(uses: Iterable[DiskUse], pools: Iterable[DiskPool]) -> dict[DiskUse, DiskPool]:
    """Return the jobs that must end, each with the pool that has run out.

    The job that is furthest over its reservation goes first. One that is within its reservation never goes.
    """
    candidates = [use for use in uses if use.uses_free_disk and use.used_bytes > use.reserved_bytes]
    candidates.sort(key=lambda use: use.excess_bytes, reverse=True)
    stopped: dict[DiskUse, DiskPool] = {}
    for pool in sorted(pools, key=lambda pool: pool.left_bytes):
        members = [use for use in candidates if use.allocation_id in pool.allocation_ids]
        missing_bytes = -pool.left_bytes - sum(use.excess_bytes for use in members if use in stopped)
        for use in members:
            if missing_bytes > 0 and use not in stopped:
                stopped[use] = pool
                missing_bytes -= use.excess_bytes
    return stopped


def describe_exhausted_pool(use: DiskUse, pool: DiskPool) -> str:
    """Return why a job ends."""
    text = f"no space is left in {pool.name}; it wrote {format_byte_size(use.used_bytes - use.cache_bytes)}"
    if use.cache_bytes:
        text += f", besides {format_byte_size(use.cache_bytes)} in its cache"
    if use.copy_bytes:
        text += f", and copies of its results need {format_byte_size(use.copy_bytes)} more"
    return text
