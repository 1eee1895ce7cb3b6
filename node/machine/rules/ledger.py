"""The rules of the ledger: what is free in it and on the machine, and which demands fit.

A commit must fit twice: in what the ledger has free, and in the memory, disk and VRAM that other programs leave free
on the machine. Cores can be shared, so a busy machine refuses no commit; its bids only rank lower. A refusal names
every gap of every item with numbers.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Final, TypedDict, cast

from capabilities.config.numbers import NUMBERS
from capabilities.rules.legacy_text import OversizeHint, OversizeScope, append_shortage_cause
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Reason, Refusal
from node.machine.rules.gpu_choice import GpuSupply
from node.machine.rules.gpu_shortage import explain_gpu_shortage
from node.machine.rules.gpu_state import GpuState
from node.machine.rules.gpus import sum_unified_vram_bytes
from node.machine.rules.quantities import format_byte_size
from node.machine.rules.resources import (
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
# Resources that can be split in any way, unlike GPUs.
UNITS: Final = ("cpu_centicores", "ram_bytes", "disk_bytes")
# These hold disk space without a line in the ledger. Each comes with the command that shows it.
STORED: Final = {
    "volumes": f"{DMS} volume list",
    "images": f"{DMS} image list",
    "kept_containers": f"{DMS} get allocations --sort=-kept_bytes",
}


@dataclass(frozen=True, slots=True)
class LedgerItem:
    """The demand of one allocation. `dynamic_ports`: how many ports the node chooses. `port_names`: their names, which
    lead to the same ports each time. `own`: for people of the node's own site, who may use other ports.

    The rest concerns other lines of its deployment. `former_ports`: the numbers that it prefers, or 0. `shares`: the
    lines whose ports it may have, too. `replaces`: its outdated lines. `beside`: it may run while those do.
    `follows`: outdated lines whose end it awaits in any case. `former_gpus`: those of its last attempt, which it
    prefers, because a kept container cannot get others.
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

    `lenders`: the outdated lines of its deployment that have to end before it starts.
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
    free: ResourcesView
    used_by_others: ResourcesView


@dataclass(frozen=True, slots=True)
class LedgerView:
    """The ledger of one node at one moment. `used_by_others`: what other programs on the machine use.

    `volumes`: the disk space in volumes, less the part that is charged to running allocations because they wrote it.
    `images`: the disk space in container images that the site has pulled. `spare_bytes`: the part of `free` that is
    still in unused images, which the node deletes when it needs their room. `over_ram_bytes`: the memory that workloads
    use beyond their reservations, and lose to new ones. `kept_containers`: the files in ended containers that stay.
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
    hardware: Resources = NOTHING

    @property
    def stored_bytes(self) -> int:
        """The disk space that is held without a line: by volumes, images and kept containers."""
        return sum(getattr(self, name).disk_bytes for name in STORED)

    @property
    def held_gpus(self) -> tuple[Gpu, ...]:
        """The portions that are committed or allocated."""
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
) -> LedgerView:
    """Return the ledger with these lines. Raise ShortageError when they promise more than is onboarded.

    Volumes and images may hold more than the rest: they grow while jobs run, and the owner may reduce the offer.
    """
    committed_sum, allocated_sum = sum_resource_amounts(committed), sum_resource_amounts(allocated)
    free = subtract_resources(onboarded, add_resources(committed_sum, allocated_sum))
    free = replace(free, disk_bytes=max(0, free.disk_bytes - volumes_bytes - images_bytes - kept_bytes))
    volumes, images = Resources(disk_bytes=volumes_bytes), Resources(disk_bytes=images_bytes)
    view = LedgerView(onboarded, committed_sum, allocated_sum, free, used_by_others, volumes, images)
    return replace(view, kept_containers=Resources(disk_bytes=kept_bytes))


def assign_resources(
    view: LedgerView, items: Sequence[LedgerItem], headroom: Headroom = UNKNOWN_HEADROOM
) -> dict[str, Resources]:
    """Return the resources for each item, with chosen GPUs. Raise ShortageError with every reason when one does not
    fit."""
    reasons: dict[Reason, None] = {}
    for item in items:
        traits = compare_resources(view.onboarded, replace(NOTHING, traits=item.resources.traits))
        reasons.update(dict.fromkeys(traits.reasons))
    portions, missing = _choose_gpu_portions(view, items, headroom)
    assigned = {
        item.allocation_id: _apply_gpu_portions(item.resources, portions.get(item.allocation_id, ()))
        for item in items
    }
    total = sum_resource_amounts([replace(amount, gpus=()) for amount in assigned.values()])
    short = [_annotate_disk_gap(gap, view) for gap in list_quantity_gaps(view.free, total)]
    short += list_headroom_gaps(headroom, total)
    reasons.update(dict.fromkeys(_mark_lasting_gaps(short, view, headroom, total)))
    reasons.update(dict.fromkeys(missing))
    if reasons:
        raise ShortageError(tuple(reasons))
    return assigned


def _mark_lasting_gaps(
    gaps: Sequence[Reason], view: LedgerView, headroom: Headroom, need: Resources
) -> list[Reason]:
    """Return the gaps. Those that neither waiting nor deleting can close say whether a larger offer would."""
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

    def mark(gap: Reason) -> Reason:
        lasting = beyond_offer.get(gap.path)
        if lasting is None:
            return gap
        ask_less = f"ask for {lasting.available} or less"
        if gap.path in beyond_machine:
            return replace(gap, hint=str(OversizeHint(OversizeScope.THIS_MACHINE, ask_less)))
        return replace(
            gap,
            message=append_shortage_cause(gap.message, "the machine has enough, but its offer does not"),
            hint=f"its owner can offer more with {DMS} machines onboard --{lasting.check}; or {ask_less}",
        )

    return [mark(gap) for gap in gaps]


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
    """Return the gaps, where those that are not in `gaps_without_queue` say for `whom` the rest is kept.

    `gaps_without_queue`: what would be missing if nobody waited in the queue.
    """
    missing = {reason.check: reason for reason in gaps_without_queue}
    return tuple(
        missing.get(gap.check)
        or replace(gap, message=append_shortage_cause(gap.message, f"the rest is kept for {whom}"), hint=hint)
        for gap in gaps
    )


def list_headroom_gaps(
    headroom: Headroom, need: Resources, *, title: str = "no capacity left on the hardware"
) -> tuple[Reason, ...]:
    """Return a reason each for RAM and disk when the machine itself has too little free now."""
    have = Resources(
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
        for reason in list_quantity_gaps(have, need)
    )


def _annotate_disk_gap(gap: Reason, view: LedgerView) -> Reason:
    """Add to a lack of disk space how much volumes, images and kept containers hold, and the hint to delete some."""
    held = {name: size for name in STORED if (size := getattr(view, name).disk_bytes)}
    if gap.check != "disk" or not held:
        return gap
    sizes = ", ".join(
        f"{name.replace('_', ' ')} hold {format_byte_size(size)}" for name, size in held.items()
    )
    names = " and ".join(held).replace("kept_containers", "stopped deployments")
    commands = ", ".join(STORED[name] for name in held)
    return replace(
        gap,
        message=append_shortage_cause(gap.message, sizes),
        hint=f"delete {names} that nobody needs ({commands}), or {gap.hint}",
    )


def credit_kept_container_bytes(
    view: LedgerView, headroom: Headroom, own_bytes: int
) -> tuple[LedgerView, Headroom]:
    """Return what is free for allocations whose kept containers hold `own_bytes`: their new lines will cover those."""
    view = replace(view, kept_containers=Resources(disk_bytes=view.kept_containers.disk_bytes - own_bytes))
    taken = view.committed.disk_bytes + view.allocated.disk_bytes + view.stored_bytes
    free = replace(view.free, disk_bytes=max(0, view.onboarded.disk_bytes - taken))
    disk_headroom = None if headroom.disk_bytes is None else headroom.disk_bytes + own_bytes
    return replace(view, free=free), replace(headroom, disk_bytes=disk_headroom)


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
    want = sum_resource_amounts([replace(item.resources, gpus=()) for item in items])
    ram_bytes = want.ram_bytes
    gpus, vram = view.free.gpus, dict(headroom.gpu_vram_bytes)
    if any(item.resources.gpus for item in items):
        portions, missing = _choose_gpu_portions(view, items, headroom)
        taken = sum_resource_amounts([Resources(gpus=portion) for portion in portions.values()])
        ram_bytes += sum(
            sum_unified_vram_bytes(item.resources.gpus, portions.get(item.allocation_id, ()))
            for item in items
        )
        gpus = () if missing else subtract_resources(Resources(gpus=gpus), taken, view.onboarded.gpus).gpus
        for portion in taken.gpus:
            if portion.identity in vram:
                vram[portion.identity] = max(0, vram[portion.identity] - portion.vram_bytes)
    free = Resources(
        max(0, view.free.cpu_centicores - want.cpu_centicores),
        max(0, view.free.ram_bytes - ram_bytes),
        max(0, view.free.disk_bytes - want.disk_bytes),
        gpus,
        view.free.traits,
    )

    def less(have: int | None, wanted: int) -> int | None:
        return None if have is None else max(0, have - wanted)

    return replace(view, free=free), replace(
        headroom,
        ram_bytes=less(headroom.ram_bytes, ram_bytes),
        disk_bytes=less(headroom.disk_bytes, want.disk_bytes),
        gpu_vram_bytes=vram,
    )


def _choose_gpu_portions(
    view: LedgerView, items: Sequence[LedgerItem], headroom: Headroom
) -> tuple[dict[str, tuple[Gpu, ...]], tuple[Reason, ...]]:
    """Choose GPUs for every item in the given order; if that fails, for the most demanding items first.

    The first try gives them their former GPUs. That wish never makes them fail.
    """
    by_need = sorted(items, key=lambda item: -sum(gpu.vram_bytes or 1 << 62 for gpu in item.resources.gpus))
    missing: tuple[Reason, ...] = ()
    tries = [(items, False), (by_need, False)]
    if any(item.former_gpus for item in items):
        tries.insert(0, (items, True))
    for order, prefers in tries:
        supply = GpuSupply(
            offered={gpu.identity: gpu for gpu in view.onboarded.gpus},
            unreserved=list(view.free.gpus),
            unused_bytes=dict(headroom.gpu_vram_bytes),
            states={state.gpu.identity: state for state in headroom.gpu_states},
        )
        portions: dict[str, tuple[Gpu, ...]] = {}
        missing = ()
        for item in order:
            if not (wanted := item.resources.gpus):
                continue
            chosen = supply.choose(wanted, item.former_gpus if prefers else ())
            if len(chosen) < len(wanted):
                missing += (explain_gpu_shortage(wanted, supply, view.hardware.gpus),)
            supply.take(chosen)
            portions[item.allocation_id] = tuple(chosen)
        if not missing:
            return portions, ()
    return {}, missing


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


def is_same_demand(line: Resources, ports: Sequence[int], ledger_item: LedgerItem) -> bool:
    """Say whether a line and its ports (static ones first) match the demand `ledger_item`, which then was only sent
    again."""
    quantities = ("cpu_centicores", "ram_bytes", "disk_bytes")
    granted = _apply_gpu_portions(ledger_item.resources, line.gpus)
    if any(getattr(line, name) != getattr(granted, name) for name in quantities):
        return False
    static = len(ledger_item.static_ports)
    same_ports = (
        tuple(ports[:static]) == ledger_item.static_ports and len(ports) == static + ledger_item.dynamic_ports
    )
    return same_ports and len(line.gpus) == len(ledger_item.resources.gpus)


def build_not_onboarded_refusal() -> Refusal:
    """Return the refusal of a machine that is not onboarded."""
    return Refusal(
        "not_onboarded",
        "machine is not onboarded",
        status=409,
        hint=f"{DMS} onboard offers half of its cores and memory; --cpu, --ram and --disk set other amounts",
    )
