"""The needs of a deployment on a node, their duration, and the resources that the node has free."""

import math
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Any, Final, Self

from capabilities.rules.refusal import Reason
from deployments.ensemble.graph import compute_start_levels
from deployments.ensemble.model import COMPLETED, AllocationType, Ensemble
from node.machines.rules.gpu_arithmetic import add_gpus
from node.machines.rules.ledger import (
    Headroom,
    LedgerItem,
    LedgerView,
    assign_resources,
    build_empty_ledger_view,
    list_capacity_gaps,
    set_aside_capacity,
)
from node.machines.rules.resources import Resources, ShortageError, sum_resource_amounts
from node.machines.rules.succession import compute_resource_excess

LASTS: Final = "lasts_s"


@dataclass(frozen=True, slots=True)
class Demand:
    """The needs of a deployment on one node.

    `parts`: the resources of each allocation; `static`: named ports; `dynamic`: the number of other ports; `lasts_s`:
    the seconds after which it has ended, None if nobody knows. `spare`: what its standbys need on other nodes.
    """

    parts: tuple[Resources, ...] = ()
    static: frozenset[int] = frozenset()
    dynamic: int = 0
    executors: frozenset[str] = frozenset()
    lasts_s: float | None = None
    spare: tuple[Resources, ...] = ()

    def items(self) -> list[LedgerItem]:
        """Return the parts as lines for the ledger; one line has all parts without GPUs, of which there may be many."""
        plain = [part for part in self.parts if not part.gpus]
        lines = [
            *([sum_resource_amounts(plain)] if plain else ()),
            *(part for part in self.parts if part.gpus),
        ]
        return [LedgerItem(str(number), line) for number, line in enumerate(lines)]

    def document(self) -> dict[str, Any]:
        """Return the demand as JSON."""
        parts = [part.document() for part in self.parts]
        document = {"parts": parts, "static": sorted(self.static), "dynamic": self.dynamic}
        limit = {} if self.lasts_s is None else {LASTS: self.lasts_s}
        spare = {"spare": [part.document() for part in self.spare]} if self.spare else {}
        return document | {"executors": sorted(self.executors)} | limit | spare

    @classmethod
    def parse(cls, document: Mapping[str, Any]) -> Self:
        """Read the result of `document()`; an empty one means no demand."""
        return cls(
            tuple(Resources.parse(part) for part in document.get("parts") or ()),
            frozenset(document.get("static") or ()),
            int(document.get("dynamic") or 0),
            frozenset(document.get("executors") or ()),
            document.get(LASTS),
            tuple(Resources.parse(part) for part in document.get("spare") or ()),
        )


@dataclass(frozen=True, slots=True)
class FreeCapacity:
    """The free resources and ports of a node. `taken`: ports in use; `ports`: the number of free ones."""

    view: LedgerView
    headroom: Headroom
    taken: frozenset[int] = frozenset()
    ports: int = 65_535

    def list_shortages(self, demand: Demand) -> tuple[Reason, ...]:
        """Return what is missing for `demand`; empty if it fits."""
        reasons = list_capacity_gaps(self.view, demand.items(), self.headroom)
        for port in sorted(self.taken & demand.static):
            reasons += (_build_port_reason(f"port {port} is in use or reserved", f"port {port}", "in use"),)
        ports = demand.dynamic + len(demand.static)
        if ports > self.ports:
            reasons += (
                _build_port_reason(
                    f"{ports} ports needed, {self.ports} free", f"{ports} ports", str(self.ports)
                ),
            )
        return reasons

    def awaits_unavailable_gpu(self, demand: Demand) -> bool:
        """Say whether the demand needs a card that is faulty or that its owner uses, so no end of work would help."""
        if not any(part.gpus for part in demand.parts):
            return False
        return bool(
            list_capacity_gaps(
                build_empty_ledger_view(self.view),
                demand.items(),
                Headroom(gpu_states=self.headroom.gpu_states),
            )
        )

    def subtract(self, demand: Demand) -> FreeCapacity:
        """Return what is left after `demand` is taken, or kept for a waiting deployment."""
        view, headroom = set_aside_capacity(self.view, self.headroom, demand.items())
        ports = max(0, self.ports - demand.dynamic - len(demand.static))
        return replace(self, view=view, headroom=headroom, taken=self.taken | demand.static, ports=ports)

    def add_freed(self, amount: Resources, ports: frozenset[int] = frozenset()) -> FreeCapacity:
        """Return what is free once a workload has freed this amount and these ports."""
        free, headroom = self.view.free, self.headroom
        vram = dict(headroom.gpu_vram_bytes)
        for gpu in amount.gpus:
            if gpu.identity in vram:
                vram[gpu.identity] += gpu.vram_bytes
        new_free = replace(
            free,
            cpu_centicores=free.cpu_centicores + amount.cpu_centicores,
            ram_bytes=free.ram_bytes + amount.ram_bytes,
            disk_bytes=free.disk_bytes + amount.disk_bytes,
            gpus=add_gpus(free.gpus, amount.gpus),
        )
        new_headroom = Headroom(
            None if headroom.ram_bytes is None else headroom.ram_bytes + amount.ram_bytes,
            None if headroom.disk_bytes is None else headroom.disk_bytes + amount.disk_bytes,
            vram,
            headroom.gpu_states,
        )
        taken = self.taken - ports
        return FreeCapacity(
            replace(self.view, free=new_free), new_headroom, taken, self.ports + len(self.taken & ports)
        )

    def compute_remaining_demand(self, demand: Demand, lent: Resources, ports: frozenset[int]) -> Demand:
        """Return what a successor needs here beyond the amount and the ports that its predecessors lend it."""
        needed = sum_resource_amounts([replace(part, gpus=()) for part in demand.parts])
        wanted = [Resources(gpus=part.gpus) for part in demand.parts if part.gpus]
        with suppress(ShortageError):  # then it waits for all its GPUs
            capacity = self.add_freed(lent)
            needed = sum_resource_amounts(
                [
                    needed,
                    *assign_resources(
                        capacity.view, Demand(tuple(wanted)).items(), capacity.headroom
                    ).values(),
                ]
            )
            wanted = []
        return replace(
            demand,
            parts=(replace(compute_resource_excess(needed, lent), traits=needed.traits), *wanted),
            static=demand.static - ports,
            dynamic=max(0, demand.dynamic - len(ports - demand.static)),
        )

    def intersect(self, other: FreeCapacity) -> FreeCapacity:
        """Return what is free both here and in `other`."""
        own_free, other_free = self.view.free, other.view.free
        vram = {gpu.identity: gpu.vram_bytes for gpu in other_free.gpus}
        gpus = tuple(
            replace(gpu, vram_bytes=min(gpu.vram_bytes, vram[gpu.identity]))
            for gpu in own_free.gpus
            if gpu.identity in vram
        )
        free = replace(
            own_free,
            cpu_centicores=min(own_free.cpu_centicores, other_free.cpu_centicores),
            ram_bytes=min(own_free.ram_bytes, other_free.ram_bytes),
            disk_bytes=min(own_free.disk_bytes, other_free.disk_bytes),
            gpus=gpus,
        )
        own_headroom, other_headroom = self.headroom, other.headroom
        headroom = Headroom(
            _min_optional(own_headroom.ram_bytes, other_headroom.ram_bytes),
            _min_optional(own_headroom.disk_bytes, other_headroom.disk_bytes),
            {
                key: min(size, other_headroom.gpu_vram_bytes.get(key, size))
                for key, size in own_headroom.gpu_vram_bytes.items()
            },
            own_headroom.gpu_states,
        )
        ports = min(self.ports, other.ports)
        return FreeCapacity(replace(self.view, free=free), headroom, self.taken | other.taken, ports)

    def compute_surplus(self, other: FreeCapacity) -> Resources:
        """Return what is free here and not in `other`, which has less."""
        own_free, other_free = self.view.free, other.view.free
        vram = {gpu.identity: gpu.vram_bytes for gpu in other_free.gpus}
        gpus = tuple(
            replace(gpu, vram_bytes=gpu.vram_bytes - vram.get(gpu.identity, 0))
            for gpu in own_free.gpus
            if gpu.identity not in vram or vram[gpu.identity] < gpu.vram_bytes
        )
        own_headroom, other_headroom = self.headroom, other.headroom
        return Resources(
            max(0, own_free.cpu_centicores - other_free.cpu_centicores),
            max(
                0,
                own_free.ram_bytes - other_free.ram_bytes,
                (own_headroom.ram_bytes or 0) - (other_headroom.ram_bytes or 0),
            ),
            max(
                0,
                own_free.disk_bytes - other_free.disk_bytes,
                (own_headroom.disk_bytes or 0) - (other_headroom.disk_bytes or 0),
            ),
            gpus,
        )


def _min_optional(first: int | None, second: int | None) -> int | None:
    return first if second is None else second if first is None else min(first, second)


def _build_port_reason(message: str, needed: str, available: str) -> Reason:
    return Reason(
        "ports", message, "ports", needed, available, "choose another port, or wait until it is free"
    )


def combine_demands(first: Demand, second: Demand) -> Demand:
    """Return what both need together, without a time."""
    parts = [*first.parts, *second.parts]
    plain = sum_resource_amounts([part for part in parts if not part.gpus])
    return Demand(
        (plain, *(part for part in parts if part.gpus)),
        first.static | second.static,
        first.dynamic + second.dynamic,
    )


def exceeds_total_capacity(view: LedgerView, demand: Demand) -> bool:
    """Return whether the demand would not fit even on the empty node."""
    return bool(list_capacity_gaps(build_empty_ledger_view(view), demand.items()))


def compute_runtime_limits(ensemble: Ensemble) -> dict[str, float]:
    """Return the seconds after which each allocation has ended for good; those that may run for longer are left out.

    Where a failure can restart allocations, the `max_runtime` of one does not say when it ends.
    """
    specs = ensemble.allocations.values()
    if ensemble.supervisor is not None or any(spec.failure_recovery != "stay_down" for spec in specs):
        return {}
    return {
        spec.name: spec.max_runtime_s * (1 + (spec.retry if spec.type == AllocationType.TASK else 0))
        for spec in specs
        if spec.max_runtime_s
    }


def compute_max_duration_s(ensemble: Ensemble) -> float | None:
    """Return the seconds after which all allocations have ended; None if nobody knows."""
    limits, depth = compute_runtime_limits(ensemble), compute_start_levels(ensemble)
    starts: dict[str, float] = {}
    ends: dict[str, float] = {}
    for name in sorted(ensemble.allocations, key=depth.__getitem__):
        spec = ensemble.allocations[name]
        starts[name] = max(
            (
                (ends if ensemble.allocations[other].ready_when == COMPLETED else starts)[other]
                for other in spec.depends_on
            ),
            default=0.0,
        )
        ends[name] = starts[name] + limits.get(name, math.inf)
    # The ensemble's own limit counts from Running, and so after the tasks for whose end others wait.
    running = max(starts.values(), default=0.0)
    ensemble_end = running + ensemble.max_runtime_s if ensemble.max_runtime_s else math.inf
    latest = min(ensemble_end, max(ends.values(), default=math.inf))
    return None if math.isinf(latest) else latest
