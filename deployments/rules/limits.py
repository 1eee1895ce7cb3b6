"""Limits beyond a reservation, and the workload that ends when all together use too much memory.

A limit is an amount, or `offer` for everything that the node offers. Without a limit a workload gets what it reserves.
The disk limit `free` is at most the offer, too; `deployments.rules.free_disk` narrows it while the workload runs.
"""

from collections.abc import Mapping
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
