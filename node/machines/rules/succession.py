"""Successions in the ledger: new instances are promised the room of outdated ones, which still hold it.

A new instance starts only when these *lenders* have ended. So the node counts the larger of both for each resource, and
not their sum.

A deployment that replaces others waits for all their lines, and for those who already wait for these. Within one
deployment a new instance waits for outdated ones, which `CapacityLender` chooses.

Each new instance first gets the room of the one that it replaces. Those for which that is too small wait together, in
the room of further outdated ones. What is free after that lets instances run beside those that they replace.
"""

from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import Final, NamedTuple

from node.machines.rules.ledger import (
    NOTHING,
    UNITS,
    UNKNOWN_HEADROOM,
    Headroom,
    LedgerItem,
    LedgerView,
    assign_resources,
)
from node.machines.rules.resources import Gpu, Resources, ShortageError, add_resources, sum_resource_amounts

# So many successors may wait in the same room. They take nothing more, so nothing else limits their number.
WAITING_MAX: Final = 8


class LedgerHolder(NamedTuple):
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

    holder: LedgerHolder
    predecessors: Predecessors = NO_PREDECESSORS


ANYBODY: Final = Claimant(LedgerHolder(0, ""))


@dataclass(frozen=True, slots=True)
class LedgerEntry:
    """One line of the ledger. `predecessors`: the ids of the deployments that lent it room at the time of its commit.

    `lenders`: the lines of its own deployment for which it still waits.
    """

    allocation_id: str
    holder: LedgerHolder
    amount: Resources
    allocated: bool = False
    predecessors: tuple[str, ...] = ()
    lenders: frozenset[str] = frozenset()


class LedgerAccount:
    """The lines of one node. `lenders` has the successors that still wait, each with its lenders."""

    def __init__(self, entries: Iterable[LedgerEntry]) -> None:
        self.entries: dict[LedgerHolder, list[LedgerEntry]] = {}
        for entry in entries:
            self.entries.setdefault(entry.holder, []).append(entry)
        self.lenders: dict[LedgerHolder, frozenset[LedgerHolder]] = {}
        for holder, own in self.entries.items():
            lenders = self._filter_present_holders(
                holder, {key for entry in own for key in entry.predecessors}
            )
            if lenders and not any(entry.allocated for entry in own):
                self.lenders[holder] = lenders

    def _filter_present_holders(self, successor: LedgerHolder, ids: Iterable[str]) -> frozenset[LedgerHolder]:
        named = (LedgerHolder(successor.owner_id, key) for key in ids)
        return frozenset(holder for holder in named if holder in self.entries)

    def list_entries(self, holders: Iterable[LedgerHolder]) -> list[LedgerEntry]:
        """Return the lines of these deployments."""
        return [entry for holder in holders for entry in self.entries[holder]]

    def without_holders(self, holders: Collection[LedgerHolder]) -> LedgerAccount:
        """Return the account once these deployments hold nothing."""
        return (
            LedgerAccount(self.list_entries(holder for holder in self.entries if holder not in holders))
            if holders
            else self
        )

    def sum_allocated(self) -> Resources:
        """Return what runs."""
        return sum_resource_amounts(
            [entry.amount for entry in self.list_entries(self.entries) if entry.allocated]
        )

    def list_gpus(self) -> list[Gpu]:
        """Return the portions of GPUs in all lines."""
        return [gpu for entry in self.list_entries(self.entries) for gpu in entry.amount.gpus]

    def compute_peak_held(self) -> Resources:
        """Return for each resource the most that may run at once."""
        lines = self.list_entries(deployment for deployment in self.entries if deployment not in self.lenders)
        for holder, lenders in self.lenders.items():
            keys = frozenset(entry.allocation_id for entry in self.list_entries(lenders))
            lines += (
                replace(entry, lenders=keys | entry.lenders if entry.lenders else keys)
                for entry in self.entries[holder]
            )
        return compute_peak_resources(lines)

    def list_lenders(self, claimant: Claimant) -> frozenset[LedgerHolder]:
        """Return in whose room new lines of the claimant would wait. A deployment with lines keeps its lenders."""
        if claimant.holder in self.entries:
            return self.lenders.get(claimant.holder, frozenset())
        predecessors = self._filter_present_holders(claimant.holder, claimant.predecessors.ids)
        holders: set[LedgerHolder] = set()
        for predecessor in predecessors:
            last = max(
                self.list_successors(predecessor),
                key=lambda later: len(self.lenders[later]),
                default=predecessor,
            )
            tree = {last, *self.lenders.get(last, ())}
            waiting = tree & self.lenders.keys()
            # It must not wait for one that may run and that it does not replace: nobody would stop that one.
            if tree - waiting <= predecessors and len(waiting) < WAITING_MAX:
                holders |= tree
        return frozenset(holders)

    def list_successors(self, holder: LedgerHolder) -> frozenset[LedgerHolder]:
        """Return the deployments that wait in the room of this one."""
        return frozenset(later for later, lenders in self.lenders.items() if holder in lenders)

    def list_never_concurrent(self, claimant: Claimant) -> frozenset[LedgerHolder]:
        """Return the deployments that never run beside the claimant. What they hold is free for it."""
        return self.list_lenders(claimant) | self.list_successors(claimant.holder)

    def list_outdated_entries(self, claimant: Claimant) -> list[LedgerEntry]:
        """Return the claimant's own lines that give way to its new ones."""
        keys = claimant.predecessors.outdated
        return [entry for entry in self.entries.get(claimant.holder, ()) if entry.allocation_id in keys]

    def list_lendable_keys(self, claimant: Claimant) -> frozenset[str]:
        """Return the outdated lines in whose room new ones may wait.

        Those that lend together do so for everybody. That keeps `compute_peak_resources` quick, whatever another site
        sends.
        """
        keys = frozenset(
            entry.allocation_id for entry in self.list_outdated_entries(claimant) if not entry.lenders
        )
        own = self.entries.get(claimant.holder, ())
        return keys.difference(*(entry.lenders for entry in own if not entry.lenders <= keys))

    def filter_concurrent(self, claimant: Claimant) -> LedgerAccount:
        """Return the account of the lines that the claimant's new ones cannot make wait or end."""
        rest, gone = (
            self.without_holders(self.list_never_concurrent(claimant)),
            set(self.list_outdated_entries(claimant)),
        )
        return (
            LedgerAccount(entry for entry in rest.list_entries(rest.entries) if entry not in gone)
            if gone
            else rest
        )


@dataclass(frozen=True, slots=True, eq=False)
class _Tree:
    """Lines that have nothing to do with any other so far, and the most that they may need at once."""

    lines: Sequence[LedgerEntry]
    most: Resources


def compute_peak_resources(lines: Sequence[LedgerEntry]) -> Resources:
    """Return for each resource the most that these lines may need at once. Any other lender has ended."""
    groups: dict[frozenset[str], list[LedgerEntry]] = {}
    for line in lines:
        if line.lenders:
            groups.setdefault(line.lenders, []).append(line)
    if not groups:
        return sum_resource_amounts([line.amount for line in lines])
    trees = {line.allocation_id: _Tree((line,), line.amount) for line in lines}
    waits = [(lenders & trees.keys(), group) for lenders, group in groups.items()]
    # A line has more lenders than each of its lenders, so it comes after them.
    for lenders, group in sorted((wait for wait in waits if wait[0]), key=lambda wait: len(wait[0])):
        before = dict.fromkeys(trees[key] for key in sorted(lenders))
        joined = [line for tree in before for line in tree.lines]
        rest = compute_peak_resources([line for line in joined if line.allocation_id not in lenders])
        after = sum_resource_amounts([rest, *(line.amount for line in group)])
        tree = _Tree(
            (*joined, *group),
            compute_resource_maximum(after, sum_resource_amounts([subtree.most for subtree in before])),
        )
        trees |= {line.allocation_id: tree for line in tree.lines}
    return sum_resource_amounts([tree.most for tree in dict.fromkeys(trees.values())])


def compute_resource_excess(amount: Resources, other: Resources) -> Resources:
    """Return for each resource how much more `amount` has than `other`. GPUs are granted ones, not demands."""
    vram = {gpu.identity: gpu.vram_bytes for gpu in other.gpus if _is_divisible(gpu)}
    portions = [
        replace(gpu, vram_bytes=more)
        for gpu in amount.gpus
        if _is_divisible(gpu) and (more := gpu.vram_bytes - vram.get(gpu.identity, 0)) > 0
    ]
    whole = Counter(gpu for gpu in amount.gpus if not _is_divisible(gpu)) - Counter(other.gpus)
    return Resources(
        max(0, amount.cpu_centicores - other.cpu_centicores),
        max(0, amount.ram_bytes - other.ram_bytes),
        max(0, amount.disk_bytes - other.disk_bytes),
        (*portions, *whole.elements()),
    )


def _is_divisible(gpu: Gpu) -> bool:
    return bool(gpu.identity and gpu.vram_bytes)


def compute_resource_maximum(amount: Resources, other: Resources) -> Resources:
    """Return for each resource the larger of two amounts."""
    return add_resources(amount, compute_resource_excess(other, amount))


def compute_headroom_after_stop(
    headroom: Headroom, entries: Iterable[LedgerEntry], in_use: Mapping[str, Resources]
) -> Headroom:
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


def add_lent_capacity(
    left: tuple[LedgerView, Headroom], common: tuple[LedgerView, Headroom], own: tuple[LedgerView, Headroom]
) -> tuple[LedgerView, Headroom]:
    """Return what is `left` of the room that is `common` to all, and what a claimant's `own` room has beyond that."""

    def add_surplus(rest: int | None, shared: int | None, whole: int | None) -> int | None:
        return None if rest is None or shared is None or whole is None else rest + max(0, whole - shared)

    vram, common_vram = left[1].gpu_vram_bytes, common[1].gpu_vram_bytes
    return replace(
        own[0], free=add_resources(left[0].free, compute_resource_excess(own[0].free, common[0].free))
    ), Headroom(
        add_surplus(left[1].ram_bytes, common[1].ram_bytes, own[1].ram_bytes),
        add_surplus(left[1].disk_bytes, common[1].disk_bytes, own[1].disk_bytes),
        {
            key: add_surplus(vram.get(key), common_vram.get(key), size) or 0
            for key, size in own[1].gpu_vram_bytes.items()
        },
        own[1].gpu_states,
    )


class CapacityShare(NamedTuple):
    """The resources of one item, and the lines that have to end before it starts."""

    amount: Resources
    lenders: frozenset[str] = frozenset()


@dataclass(frozen=True, slots=True)
class LendingGroup:
    """Items that all wait for the same lines. Once they fit, `taken` is what they need beyond those."""

    lenders: frozenset[str] = frozenset()
    items: tuple[LedgerItem, ...] = ()
    amounts: Mapping[str, Resources] = field(default_factory=dict)
    taken: Resources = Resources()

    def __or__(self, other: LendingGroup) -> LendingGroup:
        return LendingGroup(self.lenders | other.lenders, (*self.items, *other.items))

    @property
    def need(self) -> Resources:
        """The sum of the demands."""
        return sum_resource_amounts([item.resources for item in self.items])


class CapacityLender:
    """The room of one node for one deployment. `view` and `headroom` count its outdated lines as held.

    `own` has all its lines there, `in_use` what they really use, and `written` their bytes in volumes.
    """

    def __init__(
        self,
        view: LedgerView,
        headroom: Headroom,
        own: Sequence[LedgerEntry],
        in_use: Mapping[str, Resources],
        written: Mapping[str, int],
    ) -> None:
        self._view, self._headroom, self._in_use, self._written = view, headroom, in_use, written
        self._lines = {entry.allocation_id: entry for entry in own}
        self._waiting = [entry for entry in own if entry.lenders]
        self._taken = Resources()

    def distribute_capacity(
        self, items: Sequence[LedgerItem], outdated: frozenset[str]
    ) -> dict[str, CapacityShare] | None:
        """Return the share of each item; None if they fit only when all of them wait for all `outdated` lines."""
        replacing = (
            LendingGroup(outdated.intersection(item.replaces | item.follows), (item,)) for item in items
        )
        lent = (LendingGroup(entry.lenders) for entry in self._waiting if entry.lenders <= outdated)
        groups, short = [], LendingGroup()
        for group in _merge_by_lender(
            (*replacing, *lent, *(LendingGroup(frozenset({key})) for key in sorted(outdated)))
        ):
            if fitted := self._try_reserve(group):
                groups.append(fitted)
            else:
                short |= group
        if short.items:
            groups.sort(key=lambda group: (self._can_cover_shortage(group, short), not group.items))
            while (fitted := self._try_reserve(short)) is None:
                if not groups:
                    return None
                short |= self._release(groups.pop())
            groups.append(fitted)
        order = {item.allocation_id: number for number, item in enumerate(items)}
        filled = sorted(
            (candidate for candidate in groups if candidate.items),
            key=lambda candidate: order[candidate.items[0].allocation_id],
        )
        return {
            key: CapacityShare(amount, group.lenders)
            for group in map(self._try_side_by_side, filled)
            for key, amount in group.amounts.items()
        }

    def _try_side_by_side(self, group: LendingGroup) -> LendingGroup:
        """Return the room without the lines that its items replace, if there is room to run beside those."""
        if not group.lenders or not all(item.beside for item in group.items):
            return group
        before, replaced = self._taken, (item.replaces for item in group.items)
        rest = group.lenders.difference(*replaced, *(entry.lenders for entry in self._waiting))
        if alone := self._try_reserve(LendingGroup(rest, self._release(group).items)):
            return alone
        self._taken = before
        return group

    def _try_reserve(self, group: LendingGroup) -> LendingGroup | None:
        """Return the room with the resources of its items, which count from now on; None if they do not fit."""
        if not group.items:
            return group
        lent = self._compute_freed_resources(group.lenders)
        lines = (self._lines[key] for key in group.lenders)
        headroom = _subtract_from_headroom(
            compute_headroom_after_stop(self._headroom, lines, self._in_use), self._taken
        )
        # The first try keeps an item on the GPU of its lenders.
        for free in (lent, add_resources(lent, compute_resource_excess(self._view.free, self._taken))):
            with suppress(ShortageError):
                amounts = assign_resources(replace(self._view, free=free), group.items, headroom)
                taken = compute_resource_excess(sum_resource_amounts(list(amounts.values())), lent)
                self._taken = add_resources(self._taken, taken)
                return replace(group, amounts=amounts, taken=taken)
        return None

    def _release(self, group: LendingGroup) -> LendingGroup:
        self._taken = compute_resource_excess(self._taken, group.taken)
        return group

    def _compute_freed_resources(self, keys: Collection[str]) -> Resources:
        """Return what the end of these lines frees: not what others wait for, and not what stays in volumes."""
        lines = [self._lines[key] for key in keys]
        waiting = [entry for entry in self._waiting if not entry.lenders.isdisjoint(keys)]
        stays = sum(min(self._written.get(line.allocation_id, 0), line.amount.disk_bytes) for line in lines)
        kept = sum_resource_amounts([Resources(disk_bytes=stays), *(entry.amount for entry in waiting)])
        return compute_resource_excess(compute_peak_resources([*lines, *waiting]), kept)

    def _can_cover_shortage(self, group: LendingGroup, short: LendingGroup) -> bool:
        """Say whether a room has something to spare that the `short` one lacks."""
        spare = compute_resource_excess(
            self._compute_freed_resources(group.lenders), sum_resource_amounts(list(group.amounts.values()))
        )
        lack = compute_resource_excess(
            short.need,
            add_resources(
                self._compute_freed_resources(short.lenders),
                compute_resource_excess(self._view.free, self._taken),
            ),
        )
        return any(getattr(spare, unit) and getattr(lack, unit) for unit in (*UNITS, "gpus"))


def predict_lenders(
    items: Sequence[LedgerItem], outdated: Mapping[str, Resources], free: Mapping[str, int]
) -> dict[str, frozenset[str]]:
    """Return the lenders of each item on a node of which only a bid is known: what is `free` without the `outdated`.

    A bid says nothing about GPUs. Without figures, nobody is expected to wait.
    """
    if any(free.get(unit, -1) < 0 for unit in UNITS):
        return {}

    def without_gpus(amount: Resources) -> Resources:
        return Resources(amount.cpu_centicores, amount.ram_bytes, amount.disk_bytes)

    own = [LedgerEntry(key, ANYBODY.holder, without_gpus(amount)) for key, amount in outdated.items()]
    whole = Resources(free["cpu_centicores"], free["ram_bytes"], free["disk_bytes"])
    held = sum_resource_amounts([entry.amount for entry in own])
    lending = CapacityLender(
        LedgerView(whole, NOTHING, held, compute_resource_excess(whole, held)), UNKNOWN_HEADROOM, own, {}, {}
    )
    keys = frozenset(outdated)
    shares = lending.distribute_capacity(
        [replace(item, resources=without_gpus(item.resources)) for item in items], keys
    )
    return {item.allocation_id: shares[item.allocation_id].lenders if shares else keys for item in items}


def _merge_by_lender(groups: Iterable[LendingGroup]) -> list[LendingGroup]:
    """Return the rooms, of which those with a common lender are one. Those without lenders come last."""
    by_lender: dict[str, LendingGroup] = {}
    alone = []
    for group in groups:
        for other in {
            id(by_lender[key]): by_lender[key] for key in group.lenders if key in by_lender
        }.values():
            group = other | group
        by_lender |= dict.fromkeys(group.lenders, group)
        alone += [] if group.lenders else [group]
    return [*{id(group): group for group in by_lender.values()}.values(), *alone]


def _subtract_from_headroom(headroom: Headroom, amount: Resources) -> Headroom:
    vram = {gpu.identity: gpu.vram_bytes for gpu in amount.gpus}
    return Headroom(
        None if headroom.ram_bytes is None else max(0, headroom.ram_bytes - amount.ram_bytes),
        None if headroom.disk_bytes is None else max(0, headroom.disk_bytes - amount.disk_bytes),
        {key: max(0, size - vram.get(key, 0)) for key, size in headroom.gpu_vram_bytes.items()},
        headroom.gpu_states,
    )
