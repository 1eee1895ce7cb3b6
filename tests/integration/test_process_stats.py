"""What sandboxes use, in real ones."""

from collections.abc import Iterator

import pytest

from tests.integration.process_site import MIB, Bench, process_bench
from tests.support.require import require
from tests.support.services import wait_for
from workers.executors.base import ExecutionStats


@pytest.fixture(params=["bwrap", pytest.param("unshare", marks=pytest.mark.soak)])
def bench(request: pytest.FixtureRequest) -> Iterator[Bench]:
    require("cgroup")
    require("bwrap" if request.param == "bwrap" else "userns")
    with process_bench(request.param) as made:
        yield made


def stats(bench: Bench, name: str) -> ExecutionStats:
    return bench.executor.read_stats([name])[name]


def test_stats_report_cpu_memory_and_disk_of_a_sandbox(bench: Bench) -> None:
    script = "dd if=/dev/zero of=/work/out bs=1M count=6 2>/dev/null; while :; do :; done"
    name = bench.start("sh", "-c", script, cpu_centicores=20).execution_id
    wait_for(lambda: (stats(bench, name).written_bytes or 0) >= 6 * MIB, what="6 MiB written")
    before = stats(bench, name)
    assert before.cpu_ns is not None
    goal = before.cpu_ns + 400_000_000
    wait_for(lambda: (stats(bench, name).cpu_ns or 0) >= goal, what="0.4 s of CPU time")
    after = stats(bench, name)
    assert after.cpu_ns is not None
    assert 2 < 100 * (after.cpu_ns - before.cpu_ns) / (after.read_ns - before.read_ns) < 27
    assert 0 < after.ram_used_bytes < 64 * MIB
    assert after.ram_limit_bytes == 64 * MIB
    assert after.pids >= 2
    assert (after.rx_bytes, after.tx_bytes) == (0, 0)
    assert bench.executor.measure_disk_usage(name) >= 6 * MIB
    assert (stats(bench, name).disk_used_bytes or 0) >= 6 * MIB
    assert bench.executor.list_external_containers(bench.node_did) == []
