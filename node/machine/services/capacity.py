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
from node.machine.rules.ports import build_port_shortage_reason, list_static_port_conflicts
from node.machine.rules.resources import Resources, add_resources, sum_resource_amounts
from node.machine.rules.succession import ANYBODY, Claimant, LedgerHolder, add_lent_capacity
from node.machine.services.balance import (
    build_node_ledger_view,
    compute_free_capacity,
    load_ledger_account,
    resolve_machine_usage,
)
from node.machine.services.ledger import NOBODY_AHEAD, QueueAhead, find_onboarding, list_draining_reasons
from node.machine.services.ports import PortAllocator
from node.models import Node
from node.workers.selectors import list_absence_reasons

# Up to so many GPU demands are matched again for each question. Earlier ones keep the GPUs that they got.
GPUS_OPEN_MAX = 64


@dataclass(frozen=True, slots=True)
class SpareCapacity:
    """The resources that a node can still promise, and its ports. `whole`: what its ledger has free, regardless of
    the queue and of other programs on the machine. `gpus`: the states of the offered cards."""

    free: Resources = Resources()
    ports: int = 0
    whole: Resources = Resources()
    gpus: tuple[GpuState, ...] = ()


class CapacityChecker:
    """Says whether demands fit on a node, beside those that were taken before. Its cost does not grow with their
    number."""

    def __init__(
        self,
        node: Node,
        usage: UsageDocument | None = None,
        *,
        ahead: QueueAhead = NOBODY_AHEAD,
        empty: bool = False,
        claimant: Claimant = ANYBODY,
    ) -> None:
        """`ahead`: deployments in the queue for which resources are kept. `empty`: assume that nothing runs on
        the machine, to find what can never fit. `claimant`: for whom the demands are."""
        self._taken, self._gpus = Resources(), list[Resources]()
        self._static, self._dynamic = set[int](), 0
        row, now = find_onboarding(node), timezone.now()
        self._onboarded = row is not None
        if row is None:
            return
        account, measured = load_ledger_account(node, now), resolve_machine_usage(node, usage)
        own = compute_free_capacity(node, row, account, measured, claimant)
        view, headroom, self._apart = own.view, own.headroom, own.apart
        self._unavailable_reasons = (
            () if empty else list_absence_reasons(node.pk, now) + list_draining_reasons(row.node)
        )
        self._free_without_queue = view, rules.UNKNOWN_HEADROOM if empty else headroom
        self._ahead = ahead
        self._free = rules.build_empty_ledger_view(view) if empty else view, self._free_without_queue[1]
        if ahead.count and own.apart and not empty:
            # Only what is free for everybody can be kept for the queue.
            common = compute_free_capacity(node, row, account, measured)
            left = rules.set_aside_capacity(common.view, common.headroom, _build_ledger_items([ahead.kept]))
            self._free = add_lent_capacity(left, (common.view, common.headroom), self._free)
        elif ahead.count:
            self._free = rules.set_aside_capacity(*self._free, _build_ledger_items([ahead.kept]))
        self._node, self._empty = node, empty
        self._held = (
            {}
            if empty
            else PortAllocator(node, apart=own.apart).list_held_ports() | dict.fromkeys(ahead.ports, "queue")
        )
        self._allocators: dict[tuple[bool, int | None], tuple[PortAllocator, int]] = {}

    def _get_port_allocator(self, own: bool, asker: Identity | None = None) -> tuple[PortAllocator, int]:
        """Return the allocator for people of the own site, or for other sites, and how many ports are free for them."""
        key = own, asker.pk if asker else None
        if key not in self._allocators:
            allocator = PortAllocator(self._node, own=own, asker=asker, apart=self._apart)
            self._allocators[key] = allocator, allocator.ranges.drawn.count_free(self._held)
        return self._allocators[key]

    def compute_spare_capacity(self, *, own: bool = True) -> SpareCapacity:
        """Return what the node can promise beside the deployments ahead, to people of its own site or to other sites.
        Taken demands do not count."""
        if not self._onboarded:
            return SpareCapacity()
        whole, gpus = self._free_without_queue[0].free, self._free_without_queue[1].gpu_states
        if self._unavailable_reasons:
            return SpareCapacity(whole=whole, gpus=gpus)
        free, headroom = self._free[0].free, self._free[1]
        available = {
            unit: getattr(free, unit)
            if (real := getattr(headroom, unit, None)) is None
            else min(getattr(free, unit), real)
            for unit in UNITS
        }
        return SpareCapacity(Resources(**available), self._get_port_allocator(own)[1], whole, gpus)

    def list_shortages(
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
            return (_build_not_onboarded_reason(),)
        # Demands without GPUs are checked as one sum: there may be thousands.
        whole = sum_resource_amounts([part for part in parts if not part.gpus])
        gpus = [part for part in parts if part.gpus]
        items = _build_ledger_items([add_resources(self._taken, whole), *(self._gpus if gpus else ()), *gpus])
        gaps = rules.list_capacity_gaps(self._free[0], items, self._free[1])
        if gaps and self._ahead.count:
            plain = rules.list_capacity_gaps(self._free_without_queue[0], items, self._free_without_queue[1])
            gaps = rules.annotate_queue_gaps(gaps, plain, self._ahead.whom, self._ahead.hint)
        allocator, ports_free = self._get_port_allocator(own, asker)
        allowed = allocator.ranges.drawn
        twice = [port for port in dict.fromkeys(static_ports) if port in self._static]
        reasons = list_static_port_conflicts(
            [*twice, *static_ports],
            allocation_id="",
            held=self._held,
            busy=(lambda port: False) if self._empty else allocator.is_port_busy,
            allowed=allocator.ranges.named,
            holder=allocator.describe_holder,
        )
        if dynamic_ports:
            named = {port for port in static_ports if port in allowed and port not in self._held}
            free, count = ports_free - len(self._static | named), self._dynamic + dynamic_ports
            if free < count:
                reasons += (build_port_shortage_reason(count, free, allowed),)
        return self._unavailable_reasons + gaps + reasons

    def deduct_demands(
        self, parts: Sequence[Resources], static_ports: Sequence[int] = (), dynamic_ports: int = 0
    ) -> None:
        """Count these demands in all later answers."""
        # `list_shortages` has checked the CPU traits already.
        whole = sum_resource_amounts([replace(part, gpus=(), traits=Resources().traits) for part in parts])
        self._taken = add_resources(self._taken, whole)
        self._gpus += [Resources(gpus=part.gpus) for part in parts if part.gpus]
        if len(self._gpus) > GPUS_OPEN_MAX:
            self._free = rules.set_aside_capacity(*self._free, _build_ledger_items(self._gpus))
            self._gpus = []
        self._static.update(static_ports)
        self._dynamic += dynamic_ports


def would_fit_without(node: Node, parts: Sequence[Resources], holders: Collection[LedgerHolder]) -> bool:
    """Say whether demands would fit into a node's offer once these deployments have left."""
    if (offer := find_onboarding(node)) is None:
        return False
    account = load_ledger_account(node, timezone.now())
    # Free memory is measured with those deployments, so only the states of the cards count.
    cards = compute_free_capacity(node, offer, account, resolve_machine_usage(node, None)).headroom.gpu_states
    view = build_node_ledger_view(node, offer, account.without_holders(holders), evict_unused_images=True)
    return not rules.list_capacity_gaps(view, _build_ledger_items(parts), rules.Headroom(gpu_states=cards))


def _build_ledger_items(parts: Sequence[Resources]) -> list[LedgerItem]:
    return [LedgerItem(f"part {number}", part) for number, part in enumerate(parts)]


def _build_not_onboarded_reason() -> Reason:
    refusal = rules.build_not_onboarded_refusal()
    return Reason(
        "onboarding",
        refusal.detail,
        needed="an onboarded machine",
        available="nothing is onboarded",
        hint=refusal.hint,
    )
