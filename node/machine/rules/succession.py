"""Successions in the ledger: a line is promised the room of others, its *lenders*, while they still hold it.

It starts only when they have ended. So the node counts the larger of both for each resource, and not their sum.

A deployment that replaces others waits for all their lines, and for those who already wait for these. Within one
deployment a new instance waits for outdated ones, which `lending` chooses.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence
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
    """The deployments that one replaces, and the keys of its own `outdated` instances.

    `in_use`: the memory and VRAM that their allocations really use, if known.
    """

    ids: frozenset[str] = frozenset()
    in_use: Mapping[str, Resources] = field(default_factory=dict, compare=False)
    outdated: frozenset[str] = frozenset()


NO_PREDECESSORS: Final = Predecessors()


@dataclass(frozen=True, slots=True)
class Claimant:
    """The deployment for which room is sought."""

    holder: Holder
    predecessors: Predecessors = NO_PREDECESSORS


ANYBODY: Final = Claimant(Holder(0, ""))


@dataclass(frozen=True, slots=True)
class Entry:
    """One line of the ledger. `predecessors`: the ids of the deployments that lent it room at the time of its commit.

    `lenders`: the lines of its own deployment for which it still waits.
    """

    allocation_id: str
    holder: Holder
    amount: Resources
    allocated: bool = False
    predecessors: tuple[str, ...] = ()
    lenders: frozenset[str] = frozenset()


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

    def list_gpus(self) -> list[Gpu]:
        """Return the portions of GPUs in all lines."""
        return [gpu for entry in self.of(self.entries) for gpu in entry.amount.gpus]

    def held(self) -> Resources:
        """Return for each resource the most that may run at once."""
        lines = self.of(one for one in self.entries if one not in self.lenders)
        for holder, lenders in self.lenders.items():
            keys = frozenset(entry.allocation_id for entry in self.of(lenders))
            lines += (
                replace(entry, lenders=keys | entry.lenders if entry.lenders else keys)
                for entry in self.entries[holder]
            )
        return most_at_once(lines)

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

    def outdated(self, claimant: Claimant) -> list[Entry]:
        """Return the claimant's own lines that give way to its new ones."""
        keys = claimant.predecessors.outdated
        return [entry for entry in self.entries.get(claimant.holder, ()) if entry.allocation_id in keys]

    def lendable(self, claimant: Claimant) -> frozenset[str]:
        """Return the outdated lines in whose room new ones may wait.

        Those that lend together do so for everybody. That keeps `most_at_once` quick, whatever another site sends.
        """
        keys = frozenset(entry.allocation_id for entry in self.outdated(claimant) if not entry.lenders)
        own = self.entries.get(claimant.holder, ())
        return keys.difference(*(entry.lenders for entry in own if not entry.lenders <= keys))

    def beside(self, claimant: Claimant) -> Account:
        """Return the account of the lines that the claimant's new ones cannot make wait or end."""
        rest, gone = self.without(self.apart_from(claimant)), set(self.outdated(claimant))
        return Account(entry for entry in rest.of(rest.entries) if entry not in gone) if gone else rest


@dataclass(frozen=True, slots=True, eq=False)
class _Tree:
    """Lines that have nothing to do with any other so far, and the most that they may need at once."""

    lines: Sequence[Entry]
    most: Resources


def most_at_once(lines: Sequence[Entry]) -> Resources:
    """Return for each resource the most that these lines may need at once. Any other lender has ended."""
    groups: dict[frozenset[str], list[Entry]] = {}
    for line in lines:
        if line.lenders:
            groups.setdefault(line.lenders, []).append(line)
    if not groups:
        return sum_of([line.amount for line in lines])
    trees = {line.allocation_id: _Tree((line,), line.amount) for line in lines}
    waits = [(lenders & trees.keys(), group) for lenders, group in groups.items()]
    # A line has more lenders than each of its lenders, so it comes after them.
    for lenders, group in sorted((one for one in waits if one[0]), key=lambda one: len(one[0])):
        before = dict.fromkeys(trees[key] for key in sorted(lenders))
        joined = [line for tree in before for line in tree.lines]
        rest = most_at_once([line for line in joined if line.allocation_id not in lenders])
        after = sum_of([rest, *(line.amount for line in group)])
        tree = _Tree((*joined, *group), larger(after, sum_of([one.most for one in before])))
        trees |= {line.allocation_id: tree for line in tree.lines}
    return sum_of([tree.most for tree in dict.fromkeys(trees.values())])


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
        own[1].gpu_states,
    )
