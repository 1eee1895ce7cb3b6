"""Sandboxes without control groups: the supervisor finds their processes, and polls their limits."""

import os
import signal
from collections.abc import Iterator
from dataclasses import replace

import pytest

from deployments.worker_interfaces import ExecCommand
from tests.integration.process_site import MIB, Bench, process_bench
from tests.support.require import require
from tests.support.services import wait_for
from workers.executors.base import Cause, ExecutorError
from workers.executors.process import shim
from workers.executors.process.state import ExecutionFolder

FILL_MEMORY = "x=x; for n in $(seq 25); do x=$x$x; done; sleep 20; :"


@pytest.fixture(params=["bwrap", pytest.param("unshare", marks=pytest.mark.soak)])
def bench(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Iterator[Bench]:
    require("bwrap" if request.param == "bwrap" else "userns")
    with process_bench(request.param, sandbox_pids_max=20) as bench:
        availability = replace(bench.executor.check_availability(), unlimited=["CPU", "memory"])
        monkeypatch.setattr(bench.executor, "check_availability", lambda: availability)
        yield bench


def test_work_of_another_site_is_refused_without_cgroups(bench: Bench) -> None:
    with pytest.raises(ExecutorError, match="only for its own people"):
        bench.start("true", is_guest=True)


@pytest.mark.parametrize(
    ("script", "cause"),
    [
        ("grep -E 'Max processes +20 +20' /proc/self/limits", Cause.COMPLETED),
        (FILL_MEMORY, Cause.OOM_KILLED),
        ("head -c 10M /dev/zero | tee /tmp/a > /dev/shm/b; sleep 20", Cause.OOM_KILLED),
        ("seq 40 | xargs -P 40 -n 1 sleep 20", Cause.PIDS_LIMIT),
    ],
    ids=["rlimit", "memory", "tmpfs", "processes"],
)
def test_polled_limits_end_the_sandbox_with_their_cause(bench: Bench, script: str, cause: Cause) -> None:
    execution, log = bench.finish("sh", "-c", script, ram_bytes=16 * MIB)
    assert execution.cause is cause, log
    assert "no control group" in execution.notes[0]


def test_terminal_memory_counts_toward_the_limit(bench: Bench) -> None:
    name = bench.start("sleep", "20", ram_bytes=16 * MIB).execution_id
    terminal = bench.executor.open_terminal(name, ExecCommand(argv=("sh", "-c", FILL_MEMORY), tty=True))
    try:
        assert bench.ended(name).cause is Cause.OOM_KILLED
    finally:
        terminal.close()


@pytest.mark.parametrize("ending", ["stop", "remove", "supervisor killed"])
def test_stop_leaves_no_process_behind(bench: Bench, ending: str) -> None:
    name = bench.start("sh", "-c", "(setsid sleep 60 &); echo ready; sleep 60").execution_id
    wait_for(lambda: bench.log(name), timeout_s=10, what="the start")
    stats = bench.executor.read_stats([name])[name]
    assert stats.pids >= 4 and 0 < stats.ram_used_bytes < 16 * MIB
    if ending == "stop":
        assert bench.executor.stop(name, 10).exit_code == 128 + signal.SIGTERM
    elif ending == "remove":
        bench.executor.remove(name)
    else:
        os.kill(ExecutionFolder.from_id(bench.executor.root, name).status["pid"], signal.SIGKILL)
    wait_for(lambda: not any(map(shim.read_start_ticks, stats.processes)), timeout_s=10, what="their end")


def test_files_can_be_listed(bench: Bench) -> None:
    name = bench.start("sh", "-c", "touch result.txt; echo ready; sleep 20").execution_id
    wait_for(lambda: bench.log(name), timeout_s=10, what="the start")
    listing = bench.executor.open_terminal(name, ExecCommand(files="look", argv=("/work", "0", "10")))
    try:
        assert b"result.txt" in b"".join(data for _, data in iter(listing.read, None))
    finally:
        listing.close()
