"""Shares out a node among the new instances of a deployment whose outdated ones still hold their room.

Each new instance first gets the room of the one that it replaces. Those for which that is too small wait together, in
the room of further outdated ones. What is free after that lets instances run beside those that they replace.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import NamedTuple

from node.machine.rules.ledger import NOTHING, UNITS, UNKNOWN, Headroom, LedgerItem, LedgerView, decide
from node.machine.rules.resources import Resources, Shortage, add, sum_of
from node.machine.rules.succession import ANYBODY, Entry, after_end, excess, most_at_once


class Share(NamedTuple):
    """The resources of one item, and the lines that have to end before it starts."""

    amount: Resources
    lenders: frozenset[str] = frozenset()


@dataclass(frozen=True, slots=True)
class Room:
    """Items that all wait for the same lines. Once they fit, `taken` is what they need beyond those."""

    lenders: frozenset[str] = frozenset()
    items: tuple[LedgerItem, ...] = ()
    amounts: Mapping[str, Resources] = field(default_factory=dict)
    taken: Resources = Resources()

    def __or__(self, other: Room) -> Room:
        return Room(self.lenders | other.lenders, (*self.items, *other.items))

    @property
    def need(self) -> Resources:
        """The sum of the demands."""
        return sum_of([item.resources for item in self.items])


class Lending:
    """The room of one node for one deployment. `view` and `headroom` count its outdated lines as held.

    `own` has all its lines there, `in_use` what they really use, and `written` their bytes in volumes.
    """

    def __init__(
        self,
        view: LedgerView,
        headroom: Headroom,
        own: Sequence[Entry],
        in_use: Mapping[str, Resources],
        written: Mapping[str, int],
    ) -> None:
        self._view, self._headroom, self._in_use, self._written = view, headroom, in_use, written
        self._lines = {entry.allocation_id: entry for entry in own}
        self._waiting = [entry for entry in own if entry.lenders]
        self._taken = Resources()

    def share_out(self, items: Sequence[LedgerItem], outdated: frozenset[str]) -> dict[str, Share] | None:
        """Return the share of each item; None if they fit only when all of them wait for all `outdated` lines."""
        replacing = (Room(outdated.intersection(item.replaces | item.follows), (item,)) for item in items)
        lent = (Room(entry.lenders) for entry in self._waiting if entry.lenders <= outdated)
        rooms, short = [], Room()
        for room in _joined((*replacing, *lent, *(Room(frozenset({key})) for key in sorted(outdated)))):
            if fitted := self._take(room):
                rooms.append(fitted)
            else:
                short |= room
        if short.items:
            rooms.sort(key=lambda room: (self._helps(room, short), not room.items))
            while (fitted := self._take(short)) is None:
                if not rooms:
                    return None
                short |= self._give_back(rooms.pop())
            rooms.append(fitted)
        order = {item.allocation_id: number for number, item in enumerate(items)}
        filled = sorted(
            (one for one in rooms if one.items), key=lambda one: order[one.items[0].allocation_id]
        )
        return {
            key: Share(amount, room.lenders)
            for room in map(self._beside, filled)
            for key, amount in room.amounts.items()
        }

    def _beside(self, room: Room) -> Room:
        """Return the room without the lines that its items replace, if there is room to run beside those."""
        if not room.lenders or not all(item.beside for item in room.items):
            return room
        before, replaced = self._taken, (item.replaces for item in room.items)
        rest = room.lenders.difference(*replaced, *(entry.lenders for entry in self._waiting))
        if alone := self._take(Room(rest, self._give_back(room).items)):
            return alone
        self._taken = before
        return room

    def _take(self, room: Room) -> Room | None:
        """Return the room with the resources of its items, which count from now on; None if they do not fit."""
        if not room.items:
            return room
        lent = self._lent(room.lenders)
        lines = (self._lines[key] for key in room.lenders)
        headroom = _less(after_end(self._headroom, lines, self._in_use), self._taken)
        # The first try keeps an item on the GPU of its lenders.
        for free in (lent, add(lent, excess(self._view.free, self._taken))):
            with suppress(Shortage):
                amounts = decide(replace(self._view, free=free), room.items, headroom)
                taken = excess(sum_of(list(amounts.values())), lent)
                self._taken = add(self._taken, taken)
                return replace(room, amounts=amounts, taken=taken)
        return None

    def _give_back(self, room: Room) -> Room:
        self._taken = excess(self._taken, room.taken)
        return room

    def _lent(self, keys: Collection[str]) -> Resources:
        """Return what the end of these lines frees: not what others wait for, and not what stays in volumes."""
        lines = [self._lines[key] for key in keys]
        waiting = [entry for entry in self._waiting if not entry.lenders.isdisjoint(keys)]
        stays = sum(min(self._written.get(one.allocation_id, 0), one.amount.disk_bytes) for one in lines)
        kept = sum_of([Resources(disk_bytes=stays), *(entry.amount for entry in waiting)])
        return excess(most_at_once([*lines, *waiting]), kept)

    def _helps(self, room: Room, short: Room) -> bool:
        """Say whether a room has something to spare that the `short` one lacks."""
        spare = excess(self._lent(room.lenders), sum_of(list(room.amounts.values())))
        lack = excess(short.need, add(self._lent(short.lenders), excess(self._view.free, self._taken)))
        return any(getattr(spare, unit) and getattr(lack, unit) for unit in (*UNITS, "gpus"))


def lenders_foreseen(
    items: Sequence[LedgerItem], outdated: Mapping[str, Resources], free: Mapping[str, int]
) -> dict[str, frozenset[str]]:
    """Return the lenders of each item on a node of which only a bid is known: what is `free` without the `outdated`.

    A bid says nothing about GPUs. Without figures, nobody is expected to wait.
    """
    if any(free.get(unit, -1) < 0 for unit in UNITS):
        return {}

    def plain(amount: Resources) -> Resources:
        return Resources(amount.cpu_centicores, amount.ram_bytes, amount.disk_bytes)

    own = [Entry(key, ANYBODY.holder, plain(amount)) for key, amount in outdated.items()]
    whole = Resources(free["cpu_centicores"], free["ram_bytes"], free["disk_bytes"])
    held = sum_of([entry.amount for entry in own])
    lending = Lending(LedgerView(whole, NOTHING, held, excess(whole, held)), UNKNOWN, own, {}, {})
    keys = frozenset(outdated)
    shares = lending.share_out([replace(item, resources=plain(item.resources)) for item in items], keys)
    return {item.allocation_id: shares[item.allocation_id].lenders if shares else keys for item in items}


def _joined(rooms: Iterable[Room]) -> list[Room]:
    """Return the rooms, of which those with a common lender are one. Those without lenders come last."""
    by_lender: dict[str, Room] = {}
    alone = []
    for room in rooms:
        for other in {
            id(by_lender[key]): by_lender[key] for key in room.lenders if key in by_lender
        }.values():
            room = other | room
        by_lender |= dict.fromkeys(room.lenders, room)
        alone += [] if room.lenders else [room]
    return [*{id(room): room for room in by_lender.values()}.values(), *alone]


def _less(headroom: Headroom, amount: Resources) -> Headroom:
    vram = {gpu.identity: gpu.vram_bytes for gpu in amount.gpus}
    return Headroom(
        None if headroom.ram_bytes is None else max(0, headroom.ram_bytes - amount.ram_bytes),
        None if headroom.disk_bytes is None else max(0, headroom.disk_bytes - amount.disk_bytes),
        {key: max(0, size - vram.get(key, 0)) for key, size in headroom.gpu_vram_bytes.items()},
        headroom.gpu_states,
    )
