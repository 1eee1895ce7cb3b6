"""The free capacity of a node: read once, then compared with many demands. Nothing is committed here."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass, replace

from django.utils import timezone

from capabilities.models import Identity
from capabilities.rules.refusal import Reason
from node.machine.rules import ledger as rules
from node.machine.rules.gpu_state import GpuState
from node.machine.rules.hardware import UsageDocument
from node.machine.rules.ledger import UNITS, LedgerItem
from node.machine.rules.ports import ports_reason, static_reasons
from node.machine.rules.resources import Resources, add, sum_of
from node.machine.rules.succession import ANYBODY, Claimant, Holder, with_lent
from node.machine.services.balance import account_on, balance, measured_on, view_from
from node.machine.services.ledger import NOBODY_AHEAD, Ahead, draining_reasons, offer_of
from node.machine.services.ports import PortAllocator
from node.models import Node
from node.workers.selectors import away_reasons

# Up to so many GPU demands are matched again for each question. Earlier ones keep the GPUs that they got.
GPUS_OPEN_MAX = 64


@dataclass(frozen=True, slots=True)
class Spare:
    """The resources that a node can still promise, and its ports. `whole`: what its ledger has free, regardless of
    the queue and of other programs on the machine. `gpus`: the states of the offered cards."""

    free: Resources = Resources()
    ports: int = 0
    whole: Resources = Resources()
    gpus: tuple[GpuState, ...] = ()


class Fitting:
    """Says whether demands fit on a node, beside those that were taken before. Its cost does not grow with their
    number."""

    def __init__(
        self,
        node: Node,
        usage: UsageDocument | None = None,
        *,
        ahead: Ahead = NOBODY_AHEAD,
        empty: bool = False,
        claimant: Claimant = ANYBODY,
    ) -> None:
        """`ahead`: deployments in the queue for which resources are kept. `empty`: assume that nothing runs on
        the machine, to find what can never fit. `claimant`: for whom the demands are."""
        self._taken, self._gpus = Resources(), list[Resources]()
        self._static, self._dynamic = set[int](), 0
        row, now = offer_of(node), timezone.now()
        self._onboarded = row is not None
        if row is None:
            return
        account, measured = account_on(node, now), measured_on(node, usage)
        own = balance(node, row, account, measured, claimant)
        view, headroom, self._apart = own.view, own.headroom, own.apart
        self._closed = () if empty else away_reasons(node.pk, now) + draining_reasons(row.node)
        self._plain = view, rules.UNKNOWN if empty else headroom
        self._ahead = ahead
        self._free = rules.emptied(view) if empty else view, self._plain[1]
        if ahead.count and own.apart and not empty:
            # Only what is free for everybody can be kept for the queue.
            common = balance(node, row, account, measured)
            left = rules.set_aside(common.view, common.headroom, _items([ahead.kept]))
            self._free = with_lent(left, (common.view, common.headroom), self._free)
        elif ahead.count:
            self._free = rules.set_aside(*self._free, _items([ahead.kept]))
        self._node, self._empty = node, empty
        self._held = (
            {} if empty else PortAllocator(node, apart=own.apart).held() | dict.fromkeys(ahead.ports, "queue")
        )
        self._allocators: dict[tuple[bool, int | None], tuple[PortAllocator, int]] = {}

    def _ports(self, own: bool, asker: Identity | None = None) -> tuple[PortAllocator, int]:
        """Return the allocator for people of the own site, or for other sites, and how many ports are free for them."""
        key = own, asker.pk if asker else None
        if key not in self._allocators:
            allocator = PortAllocator(self._node, own=own, asker=asker, apart=self._apart)
            self._allocators[key] = allocator, allocator.ranges.drawn.free_count(self._held)
        return self._allocators[key]

    def spare(self, *, own: bool = True) -> Spare:
        """Return what the node can promise beside the deployments ahead, to people of its own site or to other sites.
        Taken demands do not count."""
        if not self._onboarded:
            return Spare()
        whole, gpus = self._plain[0].free, self._plain[1].gpu_states
        if self._closed:
            return Spare(whole=whole, gpus=gpus)
        free, there = self._free[0].free, self._free[1]
        least = {
            unit: getattr(free, unit)
            if (real := getattr(there, unit, None)) is None
            else min(getattr(free, unit), real)
            for unit in UNITS
        }
        return Spare(Resources(**least), self._ports(own)[1], whole, gpus)

    def lacks(
        self,
        parts: Sequence[Resources],
        static_ports: Sequence[int] = (),
        dynamic_ports: int = 0,
        *,
        own: bool = False,
        asker: Identity | None = None,
    ) -> tuple[Reason, ...]:
        """Return every reason why a commit of these demands would be refused now; empty when it would succeed.

        `parts`: one amount for each allocation, which may then share GPUs. `own`: for people of the node's own site.
        `asker`: who reads the reasons.
        """
        if not self._onboarded:
            return (_not_onboarded(),)
        # Demands without GPUs are checked as one sum: there may be thousands.
        whole = sum_of([part for part in parts if not part.gpus])
        gpus = [part for part in parts if part.gpus]
        items = _items([add(self._taken, whole), *(self._gpus if gpus else ()), *gpus])
        gaps = rules.gaps(self._free[0], items, self._free[1])
        if gaps and self._ahead.count:
            plain = rules.gaps(self._plain[0], items, self._plain[1])
            gaps = rules.kept_gaps(gaps, plain, self._ahead.whom, self._ahead.hint)
        allocator, ports_free = self._ports(own, asker)
        allowed = allocator.ranges.drawn
        twice = [port for port in dict.fromkeys(static_ports) if port in self._static]
        reasons = static_reasons(
            [*twice, *static_ports],
            allocation_id="",
            held=self._held,
            busy=(lambda port: False) if self._empty else allocator.busy,
            allowed=allocator.ranges.named,
            holder=allocator.holder,
        )
        if dynamic_ports:
            named = {port for port in static_ports if port in allowed and port not in self._held}
            free, count = ports_free - len(self._static | named), self._dynamic + dynamic_ports
            if free < count:
                reasons += (ports_reason(count, free, allowed),)
        return self._closed + gaps + reasons

    def take(
        self, parts: Sequence[Resources], static_ports: Sequence[int] = (), dynamic_ports: int = 0
    ) -> None:
        """Count these demands in all later answers."""
        # `lacks` has checked the CPU traits already.
        whole = sum_of([replace(part, gpus=(), traits=Resources().traits) for part in parts])
        self._taken = add(self._taken, whole)
        self._gpus += [Resources(gpus=part.gpus) for part in parts if part.gpus]
        if len(self._gpus) > GPUS_OPEN_MAX:
            self._free = rules.set_aside(*self._free, _items(self._gpus))
            self._gpus = []
        self._static.update(static_ports)
        self._dynamic += dynamic_ports


def would_fit_without(node: Node, parts: Sequence[Resources], holders: Collection[Holder]) -> bool:
    """Say whether demands would fit into a node's offer once these deployments have left."""
    if (offer := offer_of(node)) is None:
        return False
    account = account_on(node, timezone.now())
    # Free memory is measured with those deployments, so only the states of the cards count.
    cards = balance(node, offer, account, measured_on(node, None)).headroom.gpu_states
    view = view_from(node, offer, account.without(holders), making_room=True)
    return not rules.gaps(view, _items(parts), rules.Headroom(gpu_states=cards))


def _items(parts: Sequence[Resources]) -> list[LedgerItem]:
    return [LedgerItem(f"part {number}", part) for number, part in enumerate(parts)]


def _not_onboarded() -> Reason:
    refusal = rules.not_onboarded()
    return Reason(
        "onboarding",
        refusal.detail,
        needed="an onboarded machine",
        available="nothing is onboarded",
        hint=refusal.hint,
    )
