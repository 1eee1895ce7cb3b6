"""Samples every few seconds what this node's allocations use.

The figures of one executor are stored before the next executor is asked, so an executor that hangs does not cost the
others their samples.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace
from datetime import datetime

from django.utils import timezone

from deployments.lifecycle.allocation.rules.usage import GpuPortion, compute_cpu_percent
from deployments.lifecycle.allocation.services.samples import is_first_in_step, store_allocation_samples
from deployments.models import Allocation, AllocationSample
from deployments.rules.limits import choose_overusers_to_stop, compute_overuse, describe_overuse_stop
from node.capability.rules.preferences import INTERRUPTIBLE
from node.machine.rules.gpus import Gpu
from node.machine.rules.quantities import format_byte_size
from node.machine.services.ledger import record_excess_memory
from node.models import Node
from node.selectors import find_onboarded_resources
from node.volume.services import sum_charges_by_allocation
from workers.executors.base import Cause, Executor, ExecutorError, Stats
from workers.executors.registry import executors
from workers.probes.gpu_use import GpuLook, look
from workers.runner.owner_watch import OwnerWatch

logger = logging.getLogger(__name__)
OVER_STEP_BYTES = 16 << 20


@dataclass(frozen=True, slots=True)
class Running:
    """The facts about a running allocation that the sampler needs."""

    allocation_id: str
    execution_id: str
    executor: str
    attempt: int
    gpus: tuple[Gpu, ...]
    reserved_ram_bytes: int = 0


class Sampler:
    """Samples the allocations of one node, and remembers the last reading of each execution."""

    def __init__(self, node: Node, having: Mapping[str, Executor] | None = None) -> None:
        self._node = node
        self._executors = executors(node.identity.did) if having is None else having
        self._before: dict[str, tuple[Stats, datetime]] = {}
        self._over_bytes: int | None = None
        self._owner_watch = OwnerWatch(node)

    def turn(self) -> int:
        """Sample every running allocation once, and return how many samples were stored."""
        running = self._running()
        self._before = {
            allocation.execution_id: self._before[allocation.execution_id]
            for allocation in running
            if allocation.execution_id in self._before
        }
        interruptible = Node.objects.filter(
            pk=self._node.pk, **{f"preferences__{INTERRUPTIBLE}": True}
        ).exists()
        gpus = look() if interruptible or any(allocation.gpus for allocation in running) else None
        kept = 0
        pids: dict[str, tuple[int, ...]] = {}
        used: dict[str, int] = {}
        for name, executor in self._executors.items():
            mine = {
                allocation.execution_id: allocation for allocation in running if allocation.executor == name
            }
            if not mine:
                continue
            try:
                readings = executor.stats(mine)
            except ExecutorError as error:
                logger.warning("measuring the executions of %s: %s", name, error.detail)
                continue
            used |= {
                key: max(0, stats.ram_used_bytes - stats.ram_cache_bytes) for key, stats in readings.items()
            }
            pids |= {key: stats.processes for key, stats in readings.items()}
            kept += store_allocation_samples(self._samples(mine, readings, gpus))
        self._relieve({allocation.execution_id: allocation for allocation in running}, used)
        used_by_owner = _find_cards_used_by_owner(gpus, running, pids) if gpus and interruptible else []
        self._owner_watch.review(used_by_owner, timezone.now())
        return kept

    def _relieve(self, running: Mapping[str, Running], used: Mapping[str, int]) -> None:
        """End workloads if all together use more memory than the node offers, those furthest over first."""
        reserved = {key: running[key].reserved_ram_bytes for key in used}
        beyond = compute_overuse(used, reserved)
        self._note_over(sum(beyond.values()))
        if not beyond:
            return  # what is reserved always fits, so this needs no look at the offer
        offered = find_onboarded_resources(self._node)
        if offered is None:
            return
        for key in choose_overusers_to_stop(used, reserved, offered.ram_bytes):
            together = f"used more than the {format_byte_size(offered.ram_bytes)} of memory"
            detail = describe_overuse_stop(together, used[key], reserved[key])
            try:
                self._executors[running[key].executor].kill(key, Cause.OOM_KILLED, detail)
            except ExecutorError as error:
                logger.warning("ending %s: %s", key, error.detail)

    def _note_over(self, over_bytes: int) -> None:
        """Tell the ledger how much memory is used beyond reservations. Small changes do not matter to it."""
        before = self._over_bytes
        if before is None or abs(over_bytes - before) >= OVER_STEP_BYTES or (before and not over_bytes):
            record_excess_memory(self._node, over_bytes)
            self._over_bytes = over_bytes

    def _running(self) -> list[Running]:
        rows = Allocation.objects.filter(node=self._node, status=Allocation.Status.RUNNING)
        rows = rows.exclude(execution_id="").order_by("pk")
        names = (
            "pk",
            "execution_id",
            "executor",
            "attempt",
            "granted__gpus",
            "granted__ram__size",
        )
        return [
            Running(
                pk,
                execution_id,
                executor,
                attempt,
                tuple(Gpu.parse(gpu) for gpu in gpus or ()),
                int(ram or 0),
            )
            for pk, execution_id, executor, attempt, gpus, ram in rows.values_list(*names)
        ]

    def _samples(
        self, mine: Mapping[str, Running], readings: Mapping[str, Stats], gpus: GpuLook | None
    ) -> Iterable[AllocationSample]:
        now, in_volumes = timezone.now(), sum_charges_by_allocation(self._node)
        for execution_id, measured in readings.items():
            allocation, told = mine[execution_id], measured
            if (grown := in_volumes.get(allocation.allocation_id)) is not None:
                told = replace(told, disk_used_bytes=(told.disk_used_bytes or 0) + grown)
            before, at = self._before.get(execution_id, (None, None))
            self._before[execution_id] = told, now
            percent = (
                compute_cpu_percent(told.cpu_ns, before.cpu_ns, told.read_ns - before.read_ns)
                if before
                else None
            )
            yield AllocationSample(
                allocation_id=allocation.allocation_id,
                at=now,
                attempt=allocation.attempt,
                kept=is_first_in_step(now, at),
                cpu_percent=percent,
                gpus=_gpus(allocation, told, gpus),
                **{name: getattr(told, name) for name in COPIED},
            )


COPIED = (
    "cpu_ns",
    "ram_used_bytes",
    "ram_limit_bytes",
    "rx_bytes",
    "tx_bytes",
    "read_bytes",
    "written_bytes",
    "disk_used_bytes",
    "pids",
)


def _find_cards_used_by_owner(
    gpus: GpuLook, running: Iterable[Running], pids: Mapping[str, Iterable[int]]
) -> list[Gpu]:
    # A workload whose processes are unknown would pass for the owner, and evict itself.
    unknown = {gpu.identity for work in running if not pids.get(work.execution_id) for gpu in work.gpus}
    used = gpus.find_cards_used_by_others({pid for listed in pids.values() for pid in listed})
    return [gpu for gpu in used if gpu.identity not in unknown]


def _gpus(allocation: Running, told: Stats, gpus: GpuLook | None) -> list[GpuPortion]:
    return gpus.portions(allocation.gpus, told.processes) if gpus and allocation.gpus else []
