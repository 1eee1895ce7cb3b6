"""Limits, causes, logs and adoption of sandboxed processes, for both programs that make sandboxes."""

import json
import os
import re
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path
from unittest.mock import patch

import pytest

from tests.integration.process_site import MIB, Bench, process_bench
from tests.support.require import require
from tests.support.services import wait_for
from workers.executors.base import Cause, ExecutionState, ExecutorError
from workers.executors.process import ProcessExecutor, cgroups
from workers.executors.process.shim import read_start_ticks


@pytest.fixture(scope="module", params=["bwrap", pytest.param("unshare", marks=pytest.mark.soak)])
def bench(request: pytest.FixtureRequest) -> Iterator[Bench]:
    require("cgroup")
    require("bwrap" if request.param == "bwrap" else "userns")
    with process_bench(request.param, log_max_bytes=256 * 1024) as made:
        yield made


def test_missing_command_fails_the_start(bench: Bench) -> None:
    with pytest.raises(ExecutorError) as failed:
        bench.start("no-such-program")
    assert failed.value.cause is Cause.START_FAILED
    assert "no-such-program: not found" in failed.value.detail


def test_scripts_run_in_their_order_before_the_command(bench: Bench) -> None:
    scripts = (("z", b"#!/bin/sh\necho first >> /work/log\n"), ("a", b"echo second >> /work/log\n"))
    ended, log = bench.finish("cat", "log", scripts=scripts)
    assert log == "first\nsecond\n"
    assert ended.cause is Cause.COMPLETED


def test_memory_bomb_ends_as_out_of_memory(bench: Bench) -> None:
    ended, _ = bench.finish("sh", "-c", "x=x; while :; do x=$x$x; done", ram_bytes=32 * MIB)
    assert ended.cause is Cause.OOM_KILLED
    assert ended.detail == "needed more memory than its 32 MiB"


def test_files_in_tmp_count_as_memory(bench: Bench) -> None:
    ended, _ = bench.finish("sh", "-c", "head -c 128M /dev/zero > /tmp/x", ram_bytes=32 * MIB, disk_bytes=0)
    assert ended.cause is Cause.OOM_KILLED


def test_fork_bomb_ends_with_the_process_limit_cause(bench: Bench) -> None:
    started = bench.start("sh", "-c", "f() { f & f & wait; f; }; f; sleep 60", ram_bytes=512 * MIB)
    peak = 0
    while bench.executor.inspect(started.execution_id).state is ExecutionState.RUNNING:
        peak = max(peak, bench.processes(started.execution_id))
    ended = bench.executor.inspect(started.execution_id)
    # The kernel counts a new process first and refuses it then: one at a time on each processor.
    assert peak <= 256 + (os.cpu_count() or 1)
    assert ended.cause is Cause.PIDS_LIMIT
    assert "256 processes" in ended.detail


DELETED = (
    "exec 4> gone; rm gone; head -c 2000000 /dev/zero >&4; "
    "exec 5> too; rm too; head -c 3500000 /dev/zero >&5; sleep 60"
)


@pytest.mark.parametrize("script", [DELETED], ids=["deleted files"])
def test_full_disk_ends_with_the_disk_limit_cause(bench: Bench, script: str) -> None:
    ended, _ = bench.finish("sh", "-c", script, disk_bytes=4 * MIB)
    assert ended.cause is Cause.DISK_LIMIT, ended.detail


def test_disk_use_is_measured_without_following_links(bench: Bench) -> None:
    script = "head -c 1048576 /dev/zero > one; ln one two; ln -s /usr three; mkdir d; echo x > d/y; sleep 60"
    name = bench.start("sh", "-c", script).execution_id
    wait_for(lambda: bench.executor.measure_disk_usage(name) > MIB + 4096 * 2, what="the files")
    assert bench.executor.measure_disk_usage(name) <= MIB + 4096 * 4


def test_logs_are_bounded_and_keep_their_beginning_and_end(bench: Bench) -> None:
    ended, log = bench.finish("seq", "1", "200000")
    assert ended.cause is Cause.COMPLETED
    head, _, end = re.split(r"(?m)^(\.\.\. .* not kept: .*)\n", log)
    assert head.split() == [str(number) for number in range(1, head.count("\n") + 1)]
    assert 32 * 1024 <= len(head) <= 96 * 1024
    lines = end.splitlines()
    assert len(end) <= 256 * 1024
    assert [int(line) for line in lines] == list(range(200_000 - len(lines) + 1, 200_001))
    assert bench.log(ended.execution_id, "stdout", tail=3) == "199998\n199999\n200000\n"
    assert bench.log(ended.execution_id, "stdout", tail=0) == ""
    wanted = len(lines) - 10
    assert bench.log(ended.execution_id, "stdout", tail=wanted).splitlines() == lines[10:]


def test_another_worker_adopts_a_running_sandbox(bench: Bench) -> None:
    """Start in a process that ends at once; this one finds the execution, and starting again is harmless."""
    request = bench.request("sh", "-c", "echo up; while [ ! -e go ]; do sleep 0.02; done; exit 5")
    child = os.fork()
    if child == 0:
        try:
            bench.executor.start(request)
        finally:
            os._exit(0)
    os.waitpid(child, 0)
    adopter = ProcessExecutor(bench.node_did, bench.home, backend=bench.executor.probe.wanted[0])
    names = [
        e.execution_id for e in adopter.list_executions(bench.node_did) if e.state is ExecutionState.RUNNING
    ]
    assert request.execution_id in names
    again = adopter.start(request)
    assert (again.state, again.allocation_id) == (ExecutionState.RUNNING, "e_n.a")
    (adopter.root / request.execution_id / "work" / "go").touch()
    assert bench.ended(request.execution_id).exit_code == 5
    assert bench.log(request.execution_id) == "up\n"


@pytest.mark.parametrize(("boot", "cause"), [("", Cause.GONE), ("another", Cause.ENGINE_RESTARTED)])
def test_a_sandbox_without_its_parent_is_ended(bench: Bench, boot: str, cause: Cause) -> None:
    name = bench.start("sleep", "60").execution_id
    folder = bench.executor.root / name
    pids = bench.pids(name)
    status = json.loads((folder / "status.json").read_text())
    os.kill(status["pid"], signal.SIGKILL)
    if boot:  # as if the machine had been restarted since
        (folder / "status.json").write_text(json.dumps(status | {"boot_id": boot}))
    wait_for(lambda: bench.executor.inspect(name).state is ExecutionState.EXITED, what="the end")
    assert bench.executor.inspect(name).cause is cause
    assert not any(read_start_ticks(pid) for pid in pids)


@pytest.fixture
def interrupted_request(bench):
    """A request whose worker died just before it could start the shim, without cleaning up."""
    request = bench.request("echo", "once")
    bench.executor.check_availability()
    with (
        patch.object(subprocess, "run", side_effect=SystemExit),
        patch.object(cgroups, "remove_cgroups"),
        pytest.raises(SystemExit),
    ):
        bench.executor.start(request)
    assert request.execution_id in [
        execution.execution_id for execution in bench.executor.list_executions(bench.node_did)
    ]
    return request


def test_interrupted_start_is_completed_by_the_next_one(bench, interrupted_request):
    name = bench.executor.start(interrupted_request).execution_id
    execution = bench.ended(name)
    assert execution.cause is Cause.COMPLETED, execution.detail
    assert bench.log(name) == "once\n"


def test_interrupted_start_can_be_stopped_and_removed(bench, interrupted_request):
    name = interrupted_request.execution_id
    assert bench.executor.stop(name, grace_s=600).cause is Cause.STOPPED
    bench.executor.remove(name)
    assert bench.executor.inspect(name).state is ExecutionState.GONE


def test_remove_deletes_the_sandbox_folder_and_cgroups(bench: Bench) -> None:
    name = bench.start("sh", "-c", "mkdir d; touch d/f; chmod 000 d; sleep 60").execution_id
    folder = bench.executor.root / name
    groups = json.loads((folder / "request.json").read_text())["group_folders"]
    bench.executor.remove(name)
    assert not folder.exists()
    assert not any(Path(group).exists() for group in groups)
    assert bench.executor.inspect(name).state is ExecutionState.GONE
