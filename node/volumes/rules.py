"""The charges for the content of a volume, split among the allocations that may write to it."""

from collections.abc import Mapping
from typing import Final

# The volume that holds the cache of a person's jobs.
JOB_CACHE_VOLUME: Final = ".job-cache"
# The empty folders of a cache take up to so much.
EMPTY_CACHE_BYTES: Final = 8 << 10


def distribute_volume_charges(
    change: int, charges: Mapping[str, int], written: Mapping[str, int | None] | None = None
) -> dict[str, int]:
    """Return the charges of the allocations that may write to a volume after it has changed by `change` bytes.

    A single allocation is charged with the whole change. Of several, each is charged with at most what it has
    `written` to disks since the last measurement, where that is known, so that an allocation that only reads is not
    charged. The rest is shared. When the volume shrinks, the highest charges are reduced most. A charge may be
    negative: an allocation that deleted older files may write as much again.
    """
    if not charges:
        return {}
    if change < 0:
        debts = {name: max(0, charge) for name, charge in charges.items()}
        paid = min(-change, sum(debts.values()))
        parts = _split_proportionally(paid, debts)
        rest = _split_proportionally(-change - paid, dict.fromkeys(charges, 1))
        return {name: charge - parts[name] - rest[name] for name, charge in charges.items()}
    reported = written or {}
    measured = {name: count for name in charges if (count := reported.get(name)) is not None}
    unknown = dict.fromkeys(charges.keys() - measured.keys(), 1)
    covered = min(change, sum(measured.values()))
    parts = _split_proportionally(covered, measured)
    rest = _split_proportionally(change - covered, unknown or dict.fromkeys(charges, 1))
    return {name: charge + parts.get(name, 0) + rest.get(name, 0) for name, charge in charges.items()}


def compute_settled_bytes(used: int, charges: Mapping[str, int]) -> int:
    """Return the bytes in a volume with which no running allocation is charged."""
    return max(0, used - sum(max(0, charge) for charge in charges.values()))


def _split_proportionally(total: int, weights: Mapping[str, int]) -> dict[str, int]:
    """Split `total` in proportion to the weights; the parts add up to it."""
    left, weight = total, sum(weights.values())
    parts = {}
    for name, own_weight in weights.items():
        parts[name] = left * own_weight // weight if weight else 0
        left, weight = left - parts[name], weight - own_weight
    return parts
