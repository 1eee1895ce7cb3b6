"""Reads for a node's page: meters, usage as series, and what else runs on the machine."""

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from typing import Any, Final

from django.utils import timezone

from capabilities.models import Identity
from node.machines.rules.gpu_state import NO_FAULTS, GpuState, GpuStatus, find_gpu_states
from node.machines.rules.hardware import GpuUse, HardwareFacts
from node.machines.rules.ledger import STORED, LedgerView
from node.machines.rules.resources import Resources
from node.machines.services.balance import build_node_ledger_view, load_ledger_account
from node.machines.services.gpus import read_gpu_states
from node.machines.services.ledger import ledger
from node.models import ForeignContainer, Node, Reservation, UsageSample
from node.pages.rules.charts import Meter
from node.pages.rules.states import get_state_label
from node.selectors import (
    external_containers_visible_to,
    find_latest_usage_sample,
    read_row_resources,
    reservations_visible_to,
)

# How far back a chart may look.
WINDOWS = {"hour": timedelta(hours=1), "day": timedelta(days=1), "week": timedelta(days=7)}
CHART_POINTS = 360


def build_node_meters(node: Node) -> list[Meter]:
    """Return one meter a resource; empty when the node offers nothing."""
    if not hasattr(node, "onboarding"):
        return []
    return build_ledger_meters(
        build_node_ledger_view(node, node.onboarding, load_ledger_account(node, timezone.now())),
        HardwareFacts.parse(node.hardware),
        find_latest_usage_sample(node),
        node.onboarding.gpu_faults,
    )


def build_ledger_meters(
    view: LedgerView,
    facts: HardwareFacts,
    sample: UsageSample | None,
    gpu_faults: Mapping[str, str] = NO_FAULTS,
) -> list[Meter]:
    """Return the meters of a ledger. The usage of other programs counts only where it reduces what the node
    offers."""
    offered, allocated, committed = view.onboarded, view.allocated, view.committed
    used = Resources()
    if sample is not None:
        cpu = round(facts.cpu_centicores * min(100.0, max(0.0, sample.cpu_percent)) / 100)
        used = Resources(cpu, sample.ram_used_bytes, sample.disk_used_bytes)

    def build_meter(label: str, name: str, unit: str) -> Meter:
        total, ours, promised = (getattr(part, name) for part in (offered, allocated, committed))
        stored = {kind: getattr(getattr(view, kind), name) for kind in STORED}
        held = sum(stored.values())
        beside = max(0, getattr(facts, name) - total)
        over = view.over_ram_bytes if name == "ram_bytes" else 0
        others = max(0, getattr(used, name) - ours - over - held - beside) if sample is not None else 0
        others = min(others, max(0, total - ours - promised - held))
        measure = "hundredths of a core" if unit == "cores" else "bytes"
        exact = (
            f"{ours:,} of {total:,} {measure} allocated, {promised:,} committed, "
            + "".join(f"{size:,} in {kind.replace('_', ' ')}, " for kind, size in stored.items() if size)
            + f"{others:,} used by others"
        )
        return Meter(label, total, ours, promised, others, unit, exact, **stored)

    return [
        build_meter("CPU", "cpu_centicores", "cores"),
        build_meter("Memory", "ram_bytes", "GiB"),
        build_meter("Disk", "disk_bytes", "GiB"),
        *_build_gpu_meters(view, map(GpuUse.parse, sample.gpus if sample else ()), gpu_faults),
    ]


def _build_gpu_meters(view: LedgerView, uses: Iterable[GpuUse], faults: Mapping[str, str]) -> Iterable[Meter]:
    for state in find_gpu_states(view.onboarded.gpus, uses, view.held_gpus, faults):
        gpu = state.gpu
        ours, promised = (
            sum(portion.vram_bytes for portion in part.gpus if portion.identity == gpu.identity)
            for part in (view.allocated, view.committed)
        )
        exact = f"{ours:,} of {gpu.vram_bytes:,} bytes of VRAM allocated, {promised:,} committed"
        label = f"GPU {gpu.index} · {gpu.model}"
        if not state.is_usable:
            label += f" · {get_state_label(state.status).lower()}"
        others = (
            min(gpu.vram_bytes, state.use.vram_used_bytes) if state.status is GpuStatus.USED_BY_OWNER else 0
        )
        yield Meter(label, gpu.vram_bytes, ours, promised, others, "GiB", exact)


def build_node_usage_series(node: Node, now: datetime, window: timedelta) -> dict[str, Any]:
    """Return CPU, memory and disk of the last `window` in percent, thinned to what a chart can show."""
    facts = HardwareFacts.parse(node.hardware)
    rows = list(
        UsageSample.objects.filter(node=node, at__gte=now - window)
        .order_by("at")
        .values_list("at", "cpu_percent", "ram_used_bytes", "disk_used_bytes")
    )
    rows = rows[:: max(1, -(-len(rows) // CHART_POINTS))]

    def percent(used: int, total: int) -> float:
        return round(100 * used / total, 2) if total else 0.0

    return {
        "at": [int(row[0].timestamp()) for row in rows],
        "series": [
            {"name": "CPU", "values": [round(row[1], 2) for row in rows]},
            {"name": "Memory", "values": [percent(row[2], facts.ram_bytes) for row in rows]},
            {"name": "Disk", "values": [percent(row[3], facts.disk_bytes) for row in rows]},
        ],
    }


# The figures of GPUs that a chart can show: the title, the unit, and how to read one.
GPU_CHARTS: Final[Mapping[str, tuple[str, str, Callable[[GpuUse], float | None]]]] = {
    "load": ("Load", "%", lambda use: use.busy_percent),
    "memory": ("Memory", "%", lambda use: 100 * use.vram_used_bytes / (use.gpu.vram_bytes or 1)),
    "temperature": ("Temperature", "°C", lambda use: use.temperature_celsius),
    "power": ("Power", "W", lambda use: use.power_watts),
}


def build_gpu_series(node: Node, now: datetime, window: timedelta, figure: str) -> dict[str, Any]:
    """Return one of `GPU_CHARTS` for each GPU in the last `window`, thinned to what a chart can show."""
    rows = list(
        UsageSample.objects.filter(node=node, at__gte=now - window).order_by("at").values_list("at", "gpus")
    )
    read = GPU_CHARTS[figure][2]
    rows = rows[:: max(1, -(-len(rows) // CHART_POINTS))]
    samples = [{use.gpu.identity: read(use) for use in map(GpuUse.parse, gpus)} for _, gpus in rows]
    return {
        "at": [int(at.timestamp()) for at, _ in rows],
        "series": [
            {"name": f"GPU {gpu.index}", "values": [sample.get(gpu.identity) for sample in samples]}
            for gpu in HardwareFacts.parse(node.hardware).gpus
        ],
    }


@dataclass(frozen=True, slots=True)
class GpuRow:
    """A GPU on its node's page. `held`: the lines of the ledger that the viewer may see, `hidden`: the others."""

    state: GpuState
    offered: bool
    held: list[Reservation]
    hidden: int


def list_gpu_rows(node: Node, identity: Identity) -> list[GpuRow]:
    """Return the GPUs of the node's machine, as its worker last saw them."""
    offered = (
        {gpu.identity for gpu in read_row_resources(node.onboarding).gpus}
        if hasattr(node, "onboarding")
        else set()
    )
    if not offered and not node.hardware.get("gpus"):
        return []
    sample = find_latest_usage_sample(node)
    lines = list(Reservation.objects.filter(node=node).exclude(gpus=[]).order_by("created_at"))
    visible = set(reservations_visible_to(identity).filter(node=node).values_list("pk", flat=True))
    rows = []
    for state in read_gpu_states(node, map(GpuUse.parse, sample.gpus if sample else ())):
        card = state.gpu.identity
        held = [line for line in lines if any(gpu.identity == card for gpu in read_row_resources(line).gpus)]
        seen = [line for line in held if line.pk in visible]
        rows.append(GpuRow(state, card in offered, seen, len(held) - len(seen)))
    return rows


@dataclass(frozen=True, slots=True)
class ExternalUsage:
    """The use of a machine by other programs. `rows`: the external containers, for those who may see them."""

    rows: list[ForeignContainer] = field(default_factory=list)
    running: int = 0
    stopped: int = 0
    containers_ram_bytes: int = 0
    containers_cpu_percent: float = 0.0
    used_ram_bytes: int | None = None

    @property
    def rest_ram_bytes(self) -> int | None:
        """Memory of everything else: processes without a container, and the system itself."""
        if self.used_ram_bytes is None:
            return None
        return max(0, self.used_ram_bytes - self.containers_ram_bytes)


def summarize_external_usage(node: Node, identity: Identity) -> ExternalUsage:
    """Return what else runs on the machine, as its worker last saw it."""
    containers = list(ForeignContainer.objects.filter(node=node).order_by("name"))
    containers.sort(key=lambda row: row.state != "running")
    running = [row for row in containers if row.state == "running"]
    sample = find_latest_usage_sample(node)
    visible = external_containers_visible_to(identity).filter(node=node).exists()
    used = None if sample is None else max(0, sample.ram_used_bytes - ledger(node).allocated.ram_bytes)
    return ExternalUsage(
        rows=containers if visible else [],
        running=len(running),
        stopped=len(containers) - len(running),
        containers_ram_bytes=sum(row.ram_used_bytes or 0 for row in running),
        containers_cpu_percent=round(sum(row.cpu_percent or 0.0 for row in running), 1),
        used_ram_bytes=used,
    )
