"""Successions in the ledger: a deployment is promised the room of those that it replaces, while they still hold it.

The deployments in whose room a successor waits are its *lenders*. It starts only when they hold nothing on the node. So
the node counts the larger of both for each resource, and not their sum.

A successor also waits for those who already wait for its predecessors. Successions therefore form trees, and the most
that can run at once follows from one pass over them.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field, replace
from typing import Final, NamedTuple

from node.machine.rules.ledger import Headroom, LedgerView
from node.machine.rules.resources import Gpu, Resources, add, sum_of

# So many successors may wait in the same room. They take nothing more, so nothing else limits their number.
WAITING_MAX: Final = 8


class Holder(NamedTuple):
    """A deployment in the ledger. The id alone proves nothing, because other sites choose the ids of theirs."""

    owner_id: int
    deployment_id: str


@dataclass(frozen=True, slots=True)
class Predecessors:
    """The deployments that one replaces. `in_use`: the memory and VRAM that their allocations really use, if known."""

    ids: frozenset[str] = frozenset()
    in_use: Mapping[str, Resources] = field(default_factory=dict, compare=False)


NO_PREDECESSORS: Final = Predecessors()


@dataclass(frozen=True, slots=True)
class Claimant:
    """The deployment for which room is sought."""

    holder: Holder
    predecessors: Predecessors = NO_PREDECESSORS


ANYBODY: Final = Claimant(Holder(0, ""))


@dataclass(frozen=True, slots=True)
class Entry:
    """One line of the ledger. `predecessors`: the ids of its lenders at the time of its commit."""

    allocation_id: str
    holder: Holder
    amount: Resources
    allocated: bool = False
    predecessors: tuple[str, ...] = ()


class Account:
    """The lines of one node. `lenders` has the successors that still wait, each with its lenders."""

    def __init__(self, entries: Iterable[Entry]) -> None:
        self.entries: dict[Holder, list[Entry]] = {}
        for entry in entries:
            self.entries.setdefault(entry.holder, []).append(entry)
        self.lenders: dict[Holder, frozenset[Holder]] = {}
        for holder, own in self.entries.items():
            lenders = self._present(holder, {key for entry in own for key in entry.predecessors})
            if lenders and not any(entry.allocated for entry in own):
                self.lenders[holder] = lenders

    def _present(self, successor: Holder, ids: Iterable[str]) -> frozenset[Holder]:
        named = (Holder(successor.owner_id, key) for key in ids)
        return frozenset(one for one in named if one in self.entries)

    def of(self, holders: Iterable[Holder]) -> list[Entry]:
        """Return the lines of these deployments."""
        return [entry for holder in holders for entry in self.entries[holder]]

    def without(self, holders: Collection[Holder]) -> Account:
        """Return the account once these deployments hold nothing."""
        return Account(self.of(one for one in self.entries if one not in holders)) if holders else self

    def allocated(self) -> Resources:
        """Return what runs."""
        return sum_of([entry.amount for entry in self.of(self.entries) if entry.allocated])

    def held(self) -> Resources:
        """Return for each resource the most that may run at once."""
        if not self.lenders:
            return sum_of([entry.amount for entry in self.of(self.entries)])
        trees: dict[Holder, Resources] = {}
        # A successor has more lenders than each of its lenders, so it comes after them.
        for holder in sorted(self.entries, key=lambda one: len(self.lenders.get(one, ()))):
            before = [trees.pop(one) for one in self.lenders.get(holder, ()) if one in trees]
            trees[holder] = larger(sum_of([entry.amount for entry in self.entries[holder]]), sum_of(before))
        return sum_of(list(trees.values()))

    def lenders_for(self, claimant: Claimant) -> frozenset[Holder]:
        """Return in whose room new lines of the claimant would wait. A deployment with lines keeps its lenders."""
        if claimant.holder in self.entries:
            return self.lenders.get(claimant.holder, frozenset())
        named = self._present(claimant.holder, claimant.predecessors.ids)
        holders: set[Holder] = set()
        for one in named:
            last = max(self.successors_of(one), key=lambda later: len(self.lenders[later]), default=one)
            tree = {last, *self.lenders.get(last, ())}
            waiting = tree & self.lenders.keys()
            # It must not wait for one that may run and that it does not replace: nobody would stop that one.
            if tree - waiting <= named and len(waiting) < WAITING_MAX:
                holders |= tree
        return frozenset(holders)

    def successors_of(self, holder: Holder) -> frozenset[Holder]:
        """Return the deployments that wait in the room of this one."""
        return frozenset(later for later, lenders in self.lenders.items() if holder in lenders)

    def apart_from(self, claimant: Claimant) -> frozenset[Holder]:
        """Return the deployments that never run beside the claimant. What they hold is free for it."""
        return self.lenders_for(claimant) | self.successors_of(claimant.holder)


def excess(amount: Resources, other: Resources) -> Resources:
    """Return for each resource how much more `amount` has than `other`. GPUs are granted ones, not demands."""
    vram = {gpu.identity: gpu.vram_bytes for gpu in other.gpus if _divisible(gpu)}
    portions = [
        replace(gpu, vram_bytes=more)
        for gpu in amount.gpus
        if _divisible(gpu) and (more := gpu.vram_bytes - vram.get(gpu.identity, 0)) > 0
    ]
    whole = Counter(gpu for gpu in amount.gpus if not _divisible(gpu)) - Counter(other.gpus)
    return Resources(
        max(0, amount.cpu_centicores - other.cpu_centicores),
        max(0, amount.ram_bytes - other.ram_bytes),
        max(0, amount.disk_bytes - other.disk_bytes),
        (*portions, *whole.elements()),
    )


def _divisible(gpu: Gpu) -> bool:
    return bool(gpu.identity and gpu.vram_bytes)


def larger(one: Resources, other: Resources) -> Resources:
    """Return for each resource the larger of two amounts."""
    return add(one, excess(other, one))


def after_end(headroom: Headroom, entries: Iterable[Entry], in_use: Mapping[str, Resources]) -> Headroom:
    """Return what the machine has free once these lines have ended. One that was not measured uses all that it holds.

    Memory beyond a reservation is part of the headroom already. Files may stay on the disk after the end.
    """
    ram_bytes, vram = headroom.ram_bytes, dict(headroom.gpu_vram_bytes)
    for entry in entries:
        if entry.allocated:
            used = in_use.get(entry.allocation_id, entry.amount)
            if ram_bytes is not None:
                ram_bytes += min(used.ram_bytes, entry.amount.ram_bytes)
            for gpu in used.gpus:
                if gpu.identity in vram:
                    vram[gpu.identity] += gpu.vram_bytes
    return replace(headroom, ram_bytes=ram_bytes, gpu_vram_bytes=vram)


def with_lent(
    left: tuple[LedgerView, Headroom], common: tuple[LedgerView, Headroom], own: tuple[LedgerView, Headroom]
) -> tuple[LedgerView, Headroom]:
    """Return what is `left` of the room that is `common` to all, and what a claimant's `own` room has beyond that."""

    def more(rest: int | None, shared: int | None, whole: int | None) -> int | None:
        return None if rest is None or shared is None or whole is None else rest + max(0, whole - shared)

    vram, common_vram = left[1].gpu_vram_bytes, common[1].gpu_vram_bytes
    return replace(own[0], free=add(left[0].free, excess(own[0].free, common[0].free))), Headroom(
        more(left[1].ram_bytes, common[1].ram_bytes, own[1].ram_bytes),
        more(left[1].disk_bytes, common[1].disk_bytes, own[1].disk_bytes),
        {
            key: more(vram.get(key), common_vram.get(key), size) or 0
            for key, size in own[1].gpu_vram_bytes.items()
        },
    )
