"""The free capacity of a node: read once, then compared with many demands. Nothing is committed here."""

from collections.abc import Collection, Sequence
from dataclasses import dataclass, replace

from django.utils import timezone

from capabilities.models import Identity
from capabilities.rules.refusal import Reason
from node.machines.rules import ledger as rules
from node.machines.rules.gpu_state import GpuState
from node.machines.rules.gpus import Gpu
from node.machines.rules.hardware import UsageDocument
from node.machines.rules.ledger import UNITS, LedgerItem
from node.machines.rules.ports import build_port_shortage_reason, list_static_port_conflicts
from node.machines.rules.resources import Resources, add_resources, sum_resource_amounts
from node.machines.rules.succession import ANYBODY, Claimant, LedgerHolder, add_lent_capacity
from node.machines.services.balance import (
    build_node_ledger_view,
    compute_free_capacity,
    load_ledger_account,
    resolve_machine_usage,
)
from node.machines.services.ledger import (
    NOBODY_AHEAD,
    QueueAhead,
    find_onboarding,
    list_unavailable_reasons,
)
from node.machines.services.ports import PortAllocator
from node.models import Node

# Up to this many GPU demands are matched again in every check. Beyond that, earlier ones keep their GPUs.
MAX_REMATCHED_GPU_DEMANDS = 64


@dataclass(frozen=True, slots=True)
class SpareCapacity:
    """The resources and the number of ports that a node can still commit.

    `whole` is what the ledger has free, ignoring the queue and other programs. `gpus` has the offered GPUs' states.
    """

    free: Resources = Resources()
    ports: int = 0
    whole: Resources = Resources()
    gpus: tuple[GpuState, ...] = ()


class CapacityChecker:
    """Checks whether demands fit on a node in addition to those already deducted.

    The cost of a check does not grow with the number of deducted demands.
    """

    def __init__(
        self,
        node: Node,
        usage: UsageDocument | None = None,
        *,
        ahead: QueueAhead = NOBODY_AHEAD,
        empty: bool = False,
        claimant: Claimant = ANYBODY,
    ) -> None:
        """Load the node's free capacity for `claimant`.

        `ahead` has the queued deployments for which resources are set aside. `empty` assumes an idle machine, to
        find demands that can never fit.
        """
        self._deducted = Resources()
        self._gpu_demands = list[Resources]()
        self._static_ports = set[int]()
        self._dynamic_port_count = 0
        self.offered_gpus = list[Gpu]()
        onboarding = find_onboarding(node)
        now = timezone.now()
        self._onboarded = onboarding is not None
        if onboarding is None:
            return
        account = load_ledger_account(node, now)
        measured = resolve_machine_usage(node, usage)
        capacity = compute_free_capacity(node, onboarding, account, measured, claimant)
        self.offered_gpus += (state.gpu for state in capacity.headroom.gpu_states)
        self._node = node
        self._empty = empty
        self._ahead = ahead
        self._non_concurrent = capacity.non_concurrent
        self._unavailable_reasons: tuple[Reason, ...] = ()
        self._held_ports: dict[int, str] = {}
        if empty:
            self._free_without_queue = capacity.view, rules.UNKNOWN_HEADROOM
            self._free = rules.build_empty_ledger_view(capacity.view), rules.UNKNOWN_HEADROOM
        else:
            self._unavailable_reasons = list_unavailable_reasons(onboarding.node, now)
            self._free_without_queue = capacity.view, capacity.headroom
            self._free = self._free_without_queue
            reserved_ports = PortAllocator(node, apart=capacity.non_concurrent).list_held_ports()
            self._held_ports = reserved_ports | dict.fromkeys(ahead.ports, "queue")
        if ahead.count and capacity.non_concurrent and not empty:
            # The queue cannot use capacity that is free only for this claimant, so set aside from the rest.
            common = compute_free_capacity(node, onboarding, account, measured)
            remaining = rules.set_aside_capacity(
                common.view, common.headroom, _build_ledger_items([ahead.kept])
            )
            self._free = add_lent_capacity(remaining, (common.view, common.headroom), self._free)
        elif ahead.count:
            self._free = rules.set_aside_capacity(*self._free, _build_ledger_items([ahead.kept]))
        self._allocators: dict[tuple[bool, int | None], tuple[PortAllocator, int]] = {}

    def _get_port_allocator(self, own: bool, asker: Identity | None = None) -> tuple[PortAllocator, int]:
        """Return the allocator for people of the own site, or for guests, and how many ports are free for them."""
        key = own, asker.pk if asker else None
        if key not in self._allocators:
            allocator = PortAllocator(self._node, own=own, asker=asker, apart=self._non_concurrent)
            self._allocators[key] = allocator, allocator.ranges.drawn.count_free(self._held_ports)
        return self._allocators[key]

    def compute_spare_capacity(self, *, own: bool = True) -> SpareCapacity:
        """Return what the node can commit after the queued deployments, ignoring deducted demands.

        `own` selects the port range for this site's users instead of that for guests.
        """
        if not self._onboarded:
            return SpareCapacity()
        full_view, full_headroom = self._free_without_queue
        if self._unavailable_reasons:
            return SpareCapacity(whole=full_view.free, gpus=full_headroom.gpu_states)
        view, headroom = self._free
        available = {unit: getattr(view.free, unit) for unit in UNITS}
        for unit in UNITS:
            measured_free = getattr(headroom, unit, None)
            if measured_free is not None:
                available[unit] = min(available[unit], measured_free)
        _, free_port_count = self._get_port_allocator(own)
        return SpareCapacity(
            Resources(**available), free_port_count, full_view.free, full_headroom.gpu_states
        )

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
        total_without_gpus = sum_resource_amounts([part for part in parts if not part.gpus])
        demands = [add_resources(self._deducted, total_without_gpus)]
        if gpu_demands := [part for part in parts if part.gpus]:
            # Match the earlier GPU demands again: moving one to another GPU may let the new ones fit.
            demands += self._gpu_demands + gpu_demands
        items = _build_ledger_items(demands)
        view, headroom = self._free
        gaps = rules.list_capacity_gaps(view, items, headroom)
        if gaps and self._ahead.count:
            full_view, full_headroom = self._free_without_queue
            gaps_without_queue = rules.list_capacity_gaps(full_view, items, full_headroom)
            gaps = rules.annotate_queue_gaps(gaps, gaps_without_queue, self._ahead.whom, self._ahead.hint)
        allocator, ports_free = self._get_port_allocator(own, asker)
        allowed = allocator.ranges.drawn
        duplicates = [port for port in dict.fromkeys(static_ports) if port in self._static_ports]
        reasons = list_static_port_conflicts(
            [*duplicates, *static_ports],
            allocation_id="",
            held=self._held_ports,
            busy=(lambda port: False) if self._empty else allocator.is_port_busy,
            allowed=allocator.ranges.named,
            holder=allocator.describe_holder,
        )
        if dynamic_ports:
            named = {port for port in static_ports if port in allowed and port not in self._held_ports}
            free = ports_free - len(self._static_ports | named)
            count = self._dynamic_port_count + dynamic_ports
            if free < count:
                reasons += (build_port_shortage_reason(count, free, allowed),)
        return self._unavailable_reasons + gaps + reasons

    def deduct_demands(
        self, parts: Sequence[Resources], static_ports: Sequence[int] = (), dynamic_ports: int = 0
    ) -> None:
        """Count these demands as used in all later checks."""
        # `list_shortages` has checked the CPU traits already.
        total = sum_resource_amounts([replace(part, gpus=(), traits=Resources().traits) for part in parts])
        self._deducted = add_resources(self._deducted, total)
        self._gpu_demands += [Resources(gpus=part.gpus) for part in parts if part.gpus]
        if len(self._gpu_demands) > MAX_REMATCHED_GPU_DEMANDS:
            self._free = rules.set_aside_capacity(*self._free, _build_ledger_items(self._gpu_demands))
            self._gpu_demands = []
        self._static_ports.update(static_ports)
        self._dynamic_port_count += dynamic_ports


def would_fit_without(node: Node, parts: Sequence[Resources], holders: Collection[LedgerHolder]) -> bool:
    """Return whether demands would fit into a node's offer once these deployments have left."""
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
    hint = rules.build_not_onboarded_refusal().hint
    return Reason("onboarding", "machine is not offered", needed="an offer", available="none", hint=hint)
