"""Samples the resource usage of this node's allocations, and gives a GPU back when the machine's owner uses it.

Each executor's samples are stored before the next one is queried, so they are not lost if a later executor hangs.
"""

import logging
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace
from datetime import datetime

from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from deployments.allocations.rules.usage import GpuPortion, compute_cpu_percent
from deployments.allocations.services.usage import is_first_in_step, store_allocation_samples
from deployments.ensemble.model import AllocationType
from deployments.lending.services import reclaim_gpus
from deployments.models import Allocation, AllocationSample
from deployments.rules.limits import choose_overusers_to_stop, compute_overuse, describe_overuse_stop
from node.machines.rules.gpu_state import make_gpu_key
from node.machines.rules.gpus import Gpu
from node.machines.rules.quantities import format_byte_size
from node.machines.services.ledger import record_excess_memory
from node.models import Node
from node.profile.rules.preferences import INTERRUPTIBLE
from node.selectors import find_onboarded_resources
from node.volumes.services import sum_charges_by_allocation
from workers.executors.base import Cause, ExecutionStats, Executor, ExecutorError
from workers.executors.registry import get_executors
from workers.probes.gpu_use import GpuSnapshot, take_gpu_snapshot
from workers.runner.progress_bars import sample_progress_bars

logger = logging.getLogger(__name__)
MIN_EXCESS_CHANGE_BYTES = 16 << 20


class OwnerWatch:
    """Remembers since when the owner has used each card of a node."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._used_since: dict[str, datetime] = {}

    def review(self, used: Iterable[Gpu], now: datetime) -> None:
        """Record which GPUs the owner is using now, and reclaim those that have been in use long enough."""
        self._used_since = {key: self._used_since.get(key, now) for key in map(make_gpu_key, used)}
        # Allow a second of sampling jitter, which would otherwise delay the reclaim by a whole interval.
        threshold_s = NUMBERS.gpu_reclaim_after_s - 1
        keys_to_reclaim = {
            key for key, since in self._used_since.items() if (now - since).total_seconds() >= threshold_s
        }
        if keys_to_reclaim and (offer := find_onboarded_resources(self._node)):
            reclaim_gpus(self._node, keys_to_reclaim.intersection(map(make_gpu_key, offer.gpus)), now)


@dataclass(frozen=True, slots=True)
class RunningAllocation:
    """The facts about a running allocation that the sampler needs."""

    allocation_id: str
    execution_id: str
    executor: str
    attempt: int
    gpus: tuple[Gpu, ...]
    reserved_ram_bytes: int = 0
    is_task: bool = False


class Sampler:
    """Samples the allocations of one node, and remembers the last reading of each execution."""

    def __init__(self, node: Node, node_executors: Mapping[str, Executor] | None = None) -> None:
        self._node = node
        self._executors = get_executors(node.identity.did) if node_executors is None else node_executors
        self._previous_readings: dict[str, tuple[ExecutionStats, datetime]] = {}
        self._over_bytes: int | None = None
        self._owner_watch = OwnerWatch(node)

    def sample_allocations(self) -> int:
        """Sample every running allocation once, and return how many samples were stored."""
        running = self._list_running()
        self._previous_readings = {
            allocation.execution_id: self._previous_readings[allocation.execution_id]
            for allocation in running
            if allocation.execution_id in self._previous_readings
        }
        interruptible = Node.objects.filter(
            pk=self._node.pk, **{f"preferences__{INTERRUPTIBLE}": True}
        ).exists()
        gpus = None
        if interruptible or any(allocation.gpus for allocation in running):
            gpus = take_gpu_snapshot()
        stored_count = 0
        pids: dict[str, tuple[int, ...]] = {}
        used_ram: dict[str, int] = {}
        for name, executor in self._executors.items():
            by_execution = {
                allocation.execution_id: allocation for allocation in running if allocation.executor == name
            }
            if not by_execution:
                continue
            try:
                readings = executor.read_stats(by_execution)
            except ExecutorError as error:
                logger.warning("measuring the executions of %s: %s", name, error.detail)
                continue
            used_ram |= {
                key: max(0, stats.ram_used_bytes - stats.ram_cache_bytes) for key, stats in readings.items()
            }
            pids |= {key: stats.processes for key, stats in readings.items()}
            stored_count += store_allocation_samples(self._build_samples(by_execution, readings, gpus))
        self._evict_for_memory_pressure(
            {allocation.execution_id: allocation for allocation in running}, used_ram
        )
        used_by_owner = _find_cards_used_by_owner(gpus, running, pids) if gpus and interruptible else []
        self._owner_watch.review(used_by_owner, timezone.now())
        sample_progress_bars([allocation.allocation_id for allocation in running if allocation.is_task])
        return stored_count

    def _evict_for_memory_pressure(
        self, running: Mapping[str, RunningAllocation], used: Mapping[str, int]
    ) -> None:
        """Kill workloads if their total memory exceeds the offer, those furthest over their reservation first."""
        reserved = {key: running[key].reserved_ram_bytes for key in used}
        overuse = compute_overuse(used, reserved)
        self._record_memory_excess(sum(overuse.values()))
        if not overuse:
            return  # reservations always fit, so skip the query
        offered = find_onboarded_resources(self._node)
        if offered is None:
            return
        for key in choose_overusers_to_stop(used, reserved, offered.ram_bytes):
            summary = f"used more than the {format_byte_size(offered.ram_bytes)} of memory"
            detail = describe_overuse_stop(summary, used[key], reserved[key])
            try:
                self._executors[running[key].executor].kill(key, Cause.OOM_KILLED, detail)
            except ExecutorError as error:
                logger.warning("ending %s: %s", key, error.detail)

    def _record_memory_excess(self, over_bytes: int) -> None:
        """Record in the ledger how much memory is used beyond reservations. Skip small changes."""
        previous = self._over_bytes
        dropped_to_zero = bool(previous) and not over_bytes
        if previous is None or dropped_to_zero or abs(over_bytes - previous) >= MIN_EXCESS_CHANGE_BYTES:
            record_excess_memory(self._node, over_bytes)
            self._over_bytes = over_bytes

    def _list_running(self) -> list[RunningAllocation]:
        rows = Allocation.objects.filter(node=self._node, status=Allocation.Status.RUNNING)
        rows = rows.exclude(execution_id="").order_by("pk")
        columns = (
            "pk",
            "execution_id",
            "executor",
            "attempt",
            "granted__gpus",
            "granted__ram__size",
            "type",
        )
        return [
            RunningAllocation(
                pk,
                execution_id,
                executor,
                attempt,
                tuple(Gpu.parse(gpu) for gpu in gpus or ()),
                int(ram or 0),
                is_task=kind == AllocationType.TASK,
            )
            for pk, execution_id, executor, attempt, gpus, ram, kind in rows.values_list(*columns)
        ]

    def _build_samples(
        self,
        by_execution: Mapping[str, RunningAllocation],
        readings: Mapping[str, ExecutionStats],
        gpus: GpuSnapshot | None,
    ) -> Iterable[AllocationSample]:
        now = timezone.now()
        in_volumes = sum_charges_by_allocation(self._node)
        for execution_id, measured in readings.items():
            allocation = by_execution[execution_id]
            stats = measured
            if (volume_bytes := in_volumes.get(allocation.allocation_id)) is not None:
                stats = replace(stats, disk_used_bytes=(stats.disk_used_bytes or 0) + volume_bytes)
            previous, previous_at = self._previous_readings.get(execution_id, (None, None))
            self._previous_readings[execution_id] = stats, now
            percent = None
            if previous:
                percent = compute_cpu_percent(stats.cpu_ns, previous.cpu_ns, stats.read_ns - previous.read_ns)
            yield AllocationSample(
                allocation_id=allocation.allocation_id,
                at=now,
                attempt=allocation.attempt,
                kept=is_first_in_step(now, previous_at),
                cpu_percent=percent,
                gpus=_compute_gpu_portions(allocation, stats, gpus),
                **{name: getattr(stats, name) for name in COPIED_STATS_FIELDS},
            )


COPIED_STATS_FIELDS = (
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
    gpus: GpuSnapshot, running: Iterable[RunningAllocation], pids: Mapping[str, Iterable[int]]
) -> list[Gpu]:
    # Skip the GPUs of workloads with unknown PIDs: their load would be attributed to the owner and get them evicted.
    unknown = {
        gpu.identity
        for allocation in running
        if not pids.get(allocation.execution_id)
        for gpu in allocation.gpus
    }
    used = gpus.find_cards_used_by_others({pid for execution_pids in pids.values() for pid in execution_pids})
    return [gpu for gpu in used if gpu.identity not in unknown]


def _compute_gpu_portions(
    allocation: RunningAllocation, stats: ExecutionStats, gpus: GpuSnapshot | None
) -> list[GpuPortion]:
    return gpus.compute_portions(allocation.gpus, stats.processes) if gpus and allocation.gpus else []
