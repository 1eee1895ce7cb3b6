"""Shares out a node among the new instances of a deployment whose outdated ones still hold their room.

Each new instance first gets the room of the one that it replaces. Those for which that is too small wait together, in
the room of further outdated ones. What is free after that lets instances run beside those that they replace.
"""

from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import NamedTuple

from node.machines.rules.ledger import (
    NOTHING,
    UNITS,
    UNKNOWN_HEADROOM,
    Headroom,
    LedgerItem,
    LedgerView,
    assign_resources,
)
from node.machines.rules.resources import Resources, ShortageError, add_resources, sum_resource_amounts
from node.machines.rules.succession import (
    ANYBODY,
    LedgerEntry,
    compute_headroom_after_stop,
    compute_peak_resources,
    compute_resource_excess,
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
