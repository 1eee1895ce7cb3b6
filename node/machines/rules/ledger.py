"""The rules of the ledger: what is free in it and on the machine, and which demands fit.

A commit must fit twice: in what the ledger has free, and in the memory, disk and VRAM that other programs leave free
on the machine. Cores can be shared, so a busy machine refuses no commit; its bids only rank lower. A gap is a failed
check with the needed and the available amount; a refusal lists all of them.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Final, TypedDict, cast

from capabilities.config.numbers import NUMBERS
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Oversize, OversizeScope, Reason, Refusal
from node.machines.rules.gpu_choice import GpuSupply, explain_gpu_shortage
from node.machines.rules.gpu_state import GpuState
from node.machines.rules.gpus import sum_unified_vram_bytes
from node.machines.rules.quantities import format_byte_size
from node.machines.rules.resources import (
    Gpu,
    Resources,
    ResourcesView,
    ShortageError,
    add_resources,
    compare_resources,
    list_quantity_gaps,
    subtract_resources,
    sum_resource_amounts,
)

NOTHING: Final = Resources()
# Sorts a GPU request that names no amount of VRAM before all that do.
_WHOLE_GPU_WEIGHT: Final = 1 << 62
# Resources that can be split in any way, unlike GPUs.
UNITS: Final = ("cpu_centicores", "ram_bytes", "disk_bytes")
# These hold disk space without a reservation. Each comes with the command that shows it.
STORED: Final = {
    "volumes": f"{DMS} volumes list",
    "images": f"{DMS} machines image list",
    "kept_containers": f"{DMS} deployments get allocations --sort=-kept_bytes",
    "guest_results": f"{DMS} lending",
}


@dataclass(frozen=True, slots=True)
class LedgerItem:
    """The resources and ports that one allocation requests.

    `dynamic_ports`: how many ports the node chooses.
    `port_names`: the names of the dynamic ports. The same name gets the same port each time.
    `own`: the owner is no guest, and so may use other ports.

    The other fields relate it to existing reservations of its deployment:

    `former_ports`: the port numbers that it prefers; 0 for no preference.
    `shares`: the reservations whose ports it may use too.
    `replaces`: its outdated reservations.
    `beside`: it may run at the same time as those that it replaces.
    `follows`: outdated reservations that must be released first, even if there is enough capacity.
    `former_gpus`: the GPUs of its last attempt. It prefers them, because a kept container cannot get others.
    """

    allocation_id: str
    resources: Resources
    static_ports: tuple[int, ...] = ()
    dynamic_ports: int = 0
    own: bool = False
    port_names: tuple[str, ...] = ()
    former_ports: tuple[int, ...] = ()
    shares: frozenset[str] = frozenset()
    replaces: frozenset[str] = frozenset()
    beside: bool = True
    follows: frozenset[str] = frozenset()
    former_gpus: tuple[Gpu, ...] = ()


@dataclass(frozen=True, slots=True)
class LedgerGrant:
    """The grant for one allocation: its resources with the chosen GPUs, and its ports, static ones first.

    `lenders`: the outdated reservations of its deployment that must be released before it starts.
    """

    resources: Resources
    ports: list[int] = field(default_factory=list)
    lenders: frozenset[str] = frozenset()


@dataclass(frozen=True, slots=True)
class Headroom:
    """The free resources of the machine. None: unknown, and therefore not checked.

    `gpu_vram_bytes` maps a GPU's identity to its free VRAM. `gpu_states` has every offered card.
    """

    ram_bytes: int | None = None
    disk_bytes: int | None = None
    gpu_vram_bytes: Mapping[tuple[str, ...], int] = field(default_factory=dict)
    gpu_states: tuple[GpuState, ...] = ()


UNKNOWN_HEADROOM: Final = Headroom()


class LedgerDocument(TypedDict):
    """The ledger of a node as JSON."""

    onboarded: ResourcesView
    allocated: ResourcesView
    committed: ResourcesView
    volumes: ResourcesView
    images: ResourcesView
    kept_containers: ResourcesView
    guest_results: ResourcesView
    free: ResourcesView
    used_by_others: ResourcesView


@dataclass(frozen=True, slots=True)
class LedgerView:
    """A snapshot of one node's ledger.

    `used_by_others`: what other programs on the machine use.
    `volumes`: the disk space in volumes, less what is charged to the running allocations that wrote it.
    `images`: the disk space in container images that the site has pulled.
    `spare_bytes`: the part of `free` that is in unused images, which the node deletes when it needs the space.
    `over_ram_bytes`: the memory that workloads use beyond their reservations. New reservations may take it.
    `kept_containers`: the disk space in stopped containers that are kept for a restart.
    `guest_results`: the disk space in the stored results and logs of other sites' work.
    `cache_bytes`: the disk space in caches that no job uses. It counts as free, because the node clears them.
    `hardware`: all that the machine has, offered or not.
    """

    onboarded: Resources
    committed: Resources
    allocated: Resources
    free: Resources
    used_by_others: Resources = NOTHING
    volumes: Resources = NOTHING
    images: Resources = NOTHING
    spare_bytes: int = 0
    over_ram_bytes: int = 0
    kept_containers: Resources = NOTHING
    guest_results: Resources = NOTHING
    cache_bytes: int = 0
    hardware: Resources = NOTHING

    @property
    def stored_bytes(self) -> int:
        """The disk space that is used without a reservation: by all that `STORED` names."""
        return sum(getattr(self, name).disk_bytes for name in STORED)

    @property
    def unused_disk_bytes(self) -> int:
        """The offered disk space that is neither reserved nor stored; negative if the offer is exceeded."""
        reserved_bytes = self.committed.disk_bytes + self.allocated.disk_bytes
        return self.onboarded.disk_bytes - reserved_bytes - self.stored_bytes

    @property
    def held_gpus(self) -> tuple[Gpu, ...]:
        """The GPU portions that are committed or allocated."""
        return (*self.committed.gpus, *self.allocated.gpus)

    def view(self) -> LedgerDocument:
        """Return the form that the command line and the REST API show."""
        names = ("onboarded", "allocated", "committed", *STORED, "free", "used_by_others")
        return cast("LedgerDocument", {name: getattr(self, name).view() for name in names})


def build_ledger_view(
    onboarded: Resources,
    committed: Sequence[Resources],
    allocated: Sequence[Resources],
    used_by_others: Resources = NOTHING,
    volumes_bytes: int = 0,
    images_bytes: int = 0,
    kept_bytes: int = 0,
    guest_results_bytes: int = 0,
) -> LedgerView:
    """Return the ledger with these reservations. Raise ShortageError if they exceed what is onboarded.

    Volumes and images may hold more than the rest: they grow while jobs run, and the owner may reduce the offer.
    """
    committed_sum, allocated_sum = sum_resource_amounts(committed), sum_resource_amounts(allocated)
    free = subtract_resources(onboarded, add_resources(committed_sum, allocated_sum))
    stored_bytes = volumes_bytes + images_bytes + kept_bytes + guest_results_bytes
    free = replace(free, disk_bytes=max(0, free.disk_bytes - stored_bytes))
    return LedgerView(
        onboarded=onboarded,
        committed=committed_sum,
        allocated=allocated_sum,
        free=free,
        used_by_others=used_by_others,
        volumes=Resources(disk_bytes=volumes_bytes),
        images=Resources(disk_bytes=images_bytes),
        kept_containers=Resources(disk_bytes=kept_bytes),
        guest_results=Resources(disk_bytes=guest_results_bytes),
    )


def assign_resources(
    view: LedgerView, items: Sequence[LedgerItem], headroom: Headroom = UNKNOWN_HEADROOM
) -> dict[str, Resources]:
    """Return the resources, with the chosen GPUs, by allocation id.

    Raise ShortageError with every reason unless all items fit together.
    """
    reasons: list[Reason] = []
    for item in items:
        reasons += compare_resources(view.onboarded, Resources(traits=item.resources.traits)).reasons
    # GPUs are chosen before the sum is taken, because one with unified memory adds to the RAM that is needed.
    portions, gpu_gaps = _choose_gpu_portions(view, items, headroom)
    assigned = {
        item.allocation_id: _apply_gpu_portions(item.resources, portions.get(item.allocation_id, ()))
        for item in items
    }
    total = sum_resource_amounts([replace(amount, gpus=()) for amount in assigned.values()])
    quantity_gaps = [_annotate_disk_gap(gap, view) for gap in list_quantity_gaps(view.free, total)]
    quantity_gaps += list_headroom_gaps(headroom, total)
    reasons += _annotate_permanent_gaps(quantity_gaps, view, headroom, total)
    reasons += gpu_gaps
    if reasons:
        distinct_reasons = tuple(dict.fromkeys(reasons))
        raise ShortageError(distinct_reasons)
    return assigned


def _annotate_permanent_gaps(
    gaps: Sequence[Reason], view: LedgerView, headroom: Headroom, need: Resources
) -> list[Reason]:
    """Where the need exceeds the whole offer, add to the gap whether the owner could offer enough."""
    if not gaps:
        return []
    disk_bytes = view.hardware.disk_bytes
    if headroom.disk_bytes is not None:
        disk_bytes = min(disk_bytes, headroom.disk_bytes)
    largest_offer = Resources(
        view.hardware.cpu_centicores,
        view.hardware.ram_bytes * NUMBERS.onboard_max_percent // 100,
        disk_bytes * NUMBERS.onboard_max_percent // 100,
    )
    beyond_offer = {gap.path: gap for gap in list_quantity_gaps(view.onboarded, need)}
    beyond_machine = {gap.path for gap in list_quantity_gaps(largest_offer, need)}

    def annotate(gap: Reason) -> Reason:
        offer_gap = beyond_offer.get(gap.path)
        if offer_gap is None:
            return gap
        ask_less = f"ask for {offer_gap.available} or less"
        if gap.path in beyond_machine:
            oversize = Oversize(OversizeScope.THIS_MACHINE, ask_less)
            return replace(gap, hint=oversize.describe(), oversize=oversize)
        return _add_shortage_cause(
            gap,
            "the machine has enough, but its offer does not",
            hint=f"its owner can offer more with {DMS} machines onboard --{offer_gap.check}; or {ask_less}",
        )

    return [annotate(gap) for gap in gaps]


def _add_shortage_cause(gap: Reason, cause: str, *, hint: str) -> Reason:
    """Return the gap with one more thing that holds the missing capacity, and with a new hint."""
    return replace(
        gap,
        message=f"{gap.message}; {cause}",
        shortage_cause="; ".join(filter(None, (gap.shortage_cause, cause))),
        hint=hint,
    )


def _apply_gpu_portions(need: Resources, portions: tuple[Gpu, ...]) -> Resources:
    """Return the need with these GPUs. The VRAM of unified ones is memory of the machine, and counts as such."""
    return replace(
        need, gpus=portions, ram_bytes=need.ram_bytes + sum_unified_vram_bytes(need.gpus, portions)
    )


def list_capacity_gaps(
    view: LedgerView, items: Sequence[LedgerItem], headroom: Headroom = UNKNOWN_HEADROOM
) -> tuple[Reason, ...]:
    """Return every reason why the items do not fit; empty when they do."""
    try:
        assign_resources(view, items, headroom)
    except ShortageError as shortage:
        return shortage.reasons
    return ()


def annotate_queue_gaps(
    gaps: Sequence[Reason], gaps_without_queue: Sequence[Reason], whom: str, hint: str
) -> tuple[Reason, ...]:
    """Add to each gap that only the queue causes for `whom` the capacity is set aside.

    `gaps_without_queue`: what would be missing if the queue were empty. These replace the gaps of the same check.
    """
    gaps_by_check = {gap.check: gap for gap in gaps_without_queue}
    annotated = []
    for gap in gaps:
        if gap.check in gaps_by_check:
            annotated.append(gaps_by_check[gap.check])
        else:
            annotated.append(_add_shortage_cause(gap, f"the rest is kept for {whom}", hint=hint))
    return tuple(annotated)


def list_headroom_gaps(
    headroom: Headroom, need: Resources, *, title: str = "no capacity left on the hardware"
) -> tuple[Reason, ...]:
    """Return a reason each for RAM and disk when the machine itself has too little free now."""
    available = Resources(
        need.cpu_centicores,
        need.ram_bytes if headroom.ram_bytes is None else headroom.ram_bytes,
        need.disk_bytes if headroom.disk_bytes is None else headroom.disk_bytes,
    )
    return tuple(
        replace(
            reason,
            check=f"machine.{reason.check}",
            message=f"{title}: {reason.message}",
            hint=f"other programs on this machine use the rest; {reason.hint}",
        )
        for reason in list_quantity_gaps(available, need)
    )


def _annotate_disk_gap(gap: Reason, view: LedgerView) -> Reason:
    """Add to a lack of disk space how much is stored without a reservation, and the hint to delete some."""
    held = {name: size for name in STORED if (size := getattr(view, name).disk_bytes)}
    if gap.check != "disk" or not held:
        return gap
    sizes = ", ".join(
        f"{name.replace('_', ' ')} hold {format_byte_size(size)}" for name, size in held.items()
    )
    names = " and ".join(held).replace("kept_containers", "stopped deployments").replace("_", " ")
    commands = ", ".join(STORED[name] for name in held)
    return _add_shortage_cause(
        gap, sizes, hint=f"delete {names} that nobody needs ({commands}), or {gap.hint}"
    )


def credit_kept_container_bytes(
    view: LedgerView, headroom: Headroom, own_bytes: int
) -> tuple[LedgerView, Headroom]:
    """Return the capacity for allocations that resume kept containers of size `own_bytes`.

    Their new reservations include that space, so it must not be counted twice.
    """
    view = replace(view, kept_containers=Resources(disk_bytes=view.kept_containers.disk_bytes - own_bytes))
    free = replace(view.free, disk_bytes=max(0, view.unused_disk_bytes))
    disk_headroom = None if headroom.disk_bytes is None else headroom.disk_bytes + own_bytes
    return replace(view, free=free), replace(headroom, disk_bytes=disk_headroom)


def credit_own_result_bytes(view: LedgerView, own_bytes: int) -> LedgerView:
    """Return the capacity for a deployment that has stored `own_bytes` of results. They never block its resume."""
    view = replace(
        view, guest_results=Resources(disk_bytes=max(0, view.guest_results.disk_bytes - own_bytes))
    )
    return replace(view, free=replace(view.free, disk_bytes=max(0, view.unused_disk_bytes)))


def build_empty_ledger_view(view: LedgerView) -> LedgerView:
    """Return the ledger as if nothing were committed, allocated or stored."""
    return LedgerView(view.onboarded, NOTHING, NOTHING, view.onboarded, hardware=view.hardware)


def set_aside_capacity(
    view: LedgerView, headroom: Headroom, items: Sequence[LedgerItem]
) -> tuple[LedgerView, Headroom]:
    """Return what is left for others when resources are kept for `items`, whether these fit yet or not.

    The items keep as much of each resource as they need and as is free. While GPUs are missing, they keep all GPUs:
    which of them will fit is known only when they are free.
    """
    demand = sum_resource_amounts([replace(item.resources, gpus=()) for item in items])
    ram_bytes = demand.ram_bytes
    free_gpus = view.free.gpus
    free_vram = dict(headroom.gpu_vram_bytes)
    if any(item.resources.gpus for item in items):
        portions, gpu_gaps = _choose_gpu_portions(view, items, headroom)
        taken = sum_resource_amounts([Resources(gpus=portion) for portion in portions.values()])
        for item in items:
            ram_bytes += sum_unified_vram_bytes(item.resources.gpus, portions.get(item.allocation_id, ()))
        remaining = subtract_resources(Resources(gpus=free_gpus), taken, view.onboarded.gpus)
        free_gpus = () if gpu_gaps else remaining.gpus
        for portion in taken.gpus:
            if portion.identity in free_vram:
                free_vram[portion.identity] = max(0, free_vram[portion.identity] - portion.vram_bytes)
    free = Resources(
        cpu_centicores=max(0, view.free.cpu_centicores - demand.cpu_centicores),
        ram_bytes=max(0, view.free.ram_bytes - ram_bytes),
        disk_bytes=max(0, view.free.disk_bytes - demand.disk_bytes),
        gpus=free_gpus,
        traits=view.free.traits,
    )
    remaining_headroom = replace(
        headroom,
        ram_bytes=_subtract_if_known(headroom.ram_bytes, ram_bytes),
        disk_bytes=_subtract_if_known(headroom.disk_bytes, demand.disk_bytes),
        gpu_vram_bytes=free_vram,
    )
    return replace(view, free=free), remaining_headroom


def _subtract_if_known(available: int | None, needed: int) -> int | None:
    return None if available is None else max(0, available - needed)


def _choose_gpu_portions(
    view: LedgerView, items: Sequence[LedgerItem], headroom: Headroom
) -> tuple[dict[str, tuple[Gpu, ...]], tuple[Reason, ...]]:
    """Return the GPU portions by allocation id, or no portions and the gaps.

    The choice is greedy, so an early item can take the only GPU that fits a later one. Hence there are up to three
    attempts: with each item's former GPUs, without that preference, and with the largest requests first.
    """
    if any(item.former_gpus for item in items):
        portions, gaps = _choose_gpus_in_order(view, items, headroom, prefer_former=True)
        if not gaps:
            return portions, ()
    portions, gaps = _choose_gpus_in_order(view, items, headroom)
    if not gaps:
        return portions, ()
    largest_first = sorted(items, key=_weigh_gpu_request, reverse=True)
    return _choose_gpus_in_order(view, largest_first, headroom)


def _weigh_gpu_request(item: LedgerItem) -> int:
    return sum(gpu.vram_bytes or _WHOLE_GPU_WEIGHT for gpu in item.resources.gpus)


def _choose_gpus_in_order(
    view: LedgerView, items: Sequence[LedgerItem], headroom: Headroom, *, prefer_former: bool = False
) -> tuple[dict[str, tuple[Gpu, ...]], tuple[Reason, ...]]:
    supply = GpuSupply(
        offered={gpu.identity: gpu for gpu in view.onboarded.gpus},
        unreserved=list(view.free.gpus),
        unused_bytes=dict(headroom.gpu_vram_bytes),
        states={state.gpu.identity: state for state in headroom.gpu_states},
    )
    portions: dict[str, tuple[Gpu, ...]] = {}
    gaps: list[Reason] = []
    for item in items:
        requested = item.resources.gpus
        if not requested:
            continue
        chosen = supply.choose(requested, item.former_gpus if prefer_former else ())
        if len(chosen) < len(requested):
            gaps.append(explain_gpu_shortage(requested, supply, view.hardware.gpus))
        supply.take(chosen)
        portions[item.allocation_id] = tuple(chosen)
    if gaps:
        return {}, tuple(gaps)
    return portions, ()


def list_duplicate_item_errors(items: Sequence[LedgerItem]) -> tuple[Reason, ...]:
    """Return a reason for each allocation or static port that the items name twice."""
    reasons = []
    allocations: set[str] = set()
    ports: dict[int, str] = {}
    for item in items:
        if item.allocation_id in allocations:
            message = f"allocation {item.allocation_id} is asked for twice"
            reasons.append(Reason("ledger", message, path=item.allocation_id))
        allocations.add(item.allocation_id)
        for port in item.static_ports:
            if port in ports and ports[port] not in item.shares:
                message = f"cannot allocate port {port}: port {port} is asked for twice"
                reasons.append(Reason("ports", message, path="ports", needed=str(port)))
            ports.setdefault(port, item.allocation_id)
    return tuple(reasons)


def is_same_demand(reserved: Resources, ports: Sequence[int], item: LedgerItem) -> bool:
    """Return whether `item` repeats the request of an existing reservation. `ports` has the static ones first."""
    requested = _apply_gpu_portions(item.resources, reserved.gpus)
    static_count = len(item.static_ports)
    return (
        all(getattr(reserved, unit) == getattr(requested, unit) for unit in UNITS)
        and len(reserved.gpus) == len(item.resources.gpus)
        and tuple(ports[:static_count]) == item.static_ports
        and len(ports) == static_count + item.dynamic_ports
    )


def build_not_onboarded_refusal() -> Refusal:
    """Return the refusal of a machine that is not onboarded, in the words of NuNet DMS."""
    return Refusal(
        "not_onboarded",
        "machine is not onboarded",
        status=409,
        hint=f"{DMS} machines onboard offers half of its cores and memory; --cpu, --ram and --disk set other amounts",
    )
