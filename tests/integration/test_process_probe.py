"""The test sandboxes of an executor leave nothing behind."""

import shutil
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from node.logger.rules.spans import trace_methods
from tests.integration.process_site import Bench, process_bench
from tests.support.require import require
from workers.executors.process import ProcessExecutor
from workers.executors.process.cgroups import CgroupsUnavailableError
from workers.executors.registry import TRACED
from workers.executors.vm.sandboxed_executor import has_sandboxed_guests


@pytest.fixture
def bench() -> Iterator[Bench]:
    require("bwrap")
    require("cgroup")
    with process_bench("bwrap", sandbox_probe_s=0) as made:
        yield made


def left(bench: Bench) -> list[Path]:
    """Return the folders and the control groups of test sandboxes."""
    groups = (f"{level}{bench.executor.groups.name}" for level in ("", "*/"))
    found = [group for pattern in groups for group in Path("/sys/fs/cgroup").glob(pattern)]
    return [*found, *(bench.executor.base / "probe").glob("*/")]


def test_the_executor_of_a_site_leaves_no_test_sandbox(bench: Bench) -> None:
    assert trace_methods(bench.executor, "executor.process", *TRACED).check_availability().available
    assert not left(bench)


def test_test_sandboxes_of_an_earlier_release_are_removed_and_are_no_guests(bench: Bench) -> None:
    earlier = ProcessExecutor(bench.node_did, bench.home)
    name = earlier.start(replace(bench.request("true"), execution_id="probe-17-1397-bwrap")).execution_id
    bench.ended(name)
    (earlier.root / name).rename(earlier.base / "probe" / name)
    shutil.copytree(earlier.base / "probe", bench.home / "work/vm/probe")
    assert left(bench) and not has_sandboxed_guests(bench.home)
    assert bench.executor.check_availability().available
    assert not left(bench)


def test_groups_whose_limits_cannot_be_set_are_removed(bench: Bench) -> None:
    with pytest.raises(CgroupsUnavailableError):
        bench.executor.groups.create("one", ram_bytes=64 << 20, pids=-5, cpu_centicores=100)
    assert not left(bench)
