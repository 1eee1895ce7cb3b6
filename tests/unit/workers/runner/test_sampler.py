"""The sampler over stand-in executors: percents from two readings, one that hangs costs the others nothing."""

from collections.abc import Iterable
from dataclasses import replace
from typing import Any

import pytest

from deployments.engine.advance import deployment_advance
from deployments.models import Allocation, AllocationSample
from node.machines.services.ledger import ledger
from node.models import Node
from tests.support.deployments import factories
from tests.support.gpus.fake_nvml import HELD, BusyNvml
from workers.executors.base import Cause, ExecutionStats, ExecutorError
from workers.probes.gpu_use import take_gpu_snapshot
from workers.runner import samples

pytestmark = pytest.mark.django_db
SECOND_NS = 1_000_000_000


class Counting:
    """An executor whose executions use a quarter of a core, and receive 5 bytes a turn."""

    def __init__(self) -> None:
        self.turn = 0

    def read_stats(self, execution_ids: Iterable[str]) -> dict[str, ExecutionStats]:
        self.turn += 1
        told = ExecutionStats(
            read_ns=self.turn * 10 * SECOND_NS,
            cpu_ns=self.turn * 10 * SECOND_NS // 4,
            rx_bytes=5 * self.turn,
            ram_used_bytes=7,
            pids=1,
            processes=(7,),
        )
        return dict.fromkeys(execution_ids, told)


class Hanging:
    """An engine that does not answer."""

    def read_stats(self, execution_ids: Iterable[str]) -> dict[str, ExecutionStats]:
        raise ExecutorError(Cause.ENGINE_UNREACHABLE, "it hangs", transient=True)


def running(node: Node, executor: str = "process") -> Allocation:
    execution: dict[str, Any] = {"type": executor, "cmd": ["true"]}
    if executor == "docker":
        execution["image"] = "busybox"
    tree = factories.make_ensemble(
        {"one": factories.make_allocation("service", executor=executor, execution=execution)}
    )
    deployment = factories.submit_ensemble(node, factories.make_owner(f"of-{executor}"), tree)
    deployment_advance(deployment.pk)
    allocation = deployment.allocations.get()
    assert factories.started(allocation)
    return allocation


def test_cpu_percent_needs_two_readings_and_first_sample_is_kept() -> None:
    node = factories.make_node()
    allocation = running(node)
    measuring = samples.Sampler(node, {"process": Counting()})  # type: ignore[dict-item]
    assert [
        measuring.sample_allocations(),
        measuring.sample_allocations(),
        measuring.sample_allocations(),
    ] == [1, 1, 1]
    first, second, third = AllocationSample.objects.order_by("pk")
    assert {row.allocation_id for row in (first, second, third)} == {allocation.pk}
    assert (first.cpu_percent, second.cpu_percent, third.cpu_percent) == (None, 25.0, 25.0)
    assert (first.kept, first.attempt, third.rx_bytes) == (True, 1, 15)


def test_hanging_executor_does_not_lose_samples_of_others() -> None:
    node = factories.make_node()
    running(node, "docker")
    mine = running(node)
    measuring = samples.Sampler(node, {"docker": Hanging(), "process": Counting()})  # type: ignore[dict-item]
    assert measuring.sample_allocations() == 1
    assert AllocationSample.objects.get().allocation_id == mine.pk


def test_ended_allocations_are_no_longer_sampled_or_tracked() -> None:
    node = factories.make_node()
    allocation = running(node)
    measuring = samples.Sampler(node, {"process": Counting()})  # type: ignore[dict-item]
    measuring.sample_allocations()
    factories.report_ended(allocation, "completed")
    assert measuring.sample_allocations() == 0
    assert measuring._previous_readings == {}


def test_sample_includes_usage_of_granted_gpus(monkeypatch: pytest.MonkeyPatch) -> None:
    """Against a stand-in for NVML: no GPU exists on a test machine."""
    node = factories.make_node()
    allocation = running(node)
    Allocation.objects.update(granted=allocation.granted | {"gpus": [HELD.document()]})
    monkeypatch.setattr(samples, "take_gpu_snapshot", lambda: take_gpu_snapshot(BusyNvml()))
    samples.Sampler(node, {"process": Counting()}).sample_allocations()  # type: ignore[dict-item]
    (gpu,) = AllocationSample.objects.get().gpus
    assert (gpu["busy_percent"], gpu["vram_used_bytes"], gpu["vram_granted_bytes"]) == (
        37.0,
        1 << 30,
        8 << 30,
    )


class Hungry(Counting):
    """An executor whose executions use 9 GiB each, of which `cache` can be taken back."""

    def __init__(self, cache: int) -> None:
        super().__init__()
        self.cache, self.killed = cache, list[str]()

    def read_stats(self, execution_ids: Iterable[str]) -> dict[str, ExecutionStats]:
        told = super().read_stats(execution_ids)
        return {
            key: replace(one, ram_used_bytes=9 * factories.GIB, ram_cache_bytes=self.cache)
            for key, one in told.items()
        }

    def kill(self, execution_id: str, cause: Cause, detail: str) -> None:
        self.killed.append(f"{cause}: {detail}")


def test_memory_eviction_ignores_reclaimable_cache(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    node = factories.make_node()
    running(node)
    hungry = Hungry(0)
    samples.Sampler(node, {"process": hungry}).sample_allocations()  # type: ignore[dict-item]
    assert len(hungry.killed) == 1
    assert ledger(node).over_ram_bytes == 9 * factories.GIB - 256 * 2**20
    assert "the 8 GiB of memory" in hungry.killed[0] and "256 MiB: 9 GiB" in hungry.killed[0]
    # Nobody is over: the offer does not matter, and is not read.
    monkeypatch.delattr(samples, "find_onboarded_resources")
    cached = Hungry(9 * factories.GIB)
    samples.Sampler(node, {"process": cached}).sample_allocations()  # type: ignore[dict-item]
    assert cached.killed == []
    assert ledger(node).over_ram_bytes == 0
