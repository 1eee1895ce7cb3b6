"""Limits, causes, logs and adoption of sandboxed processes, for both programs that make sandboxes."""

import json
import os
import re
import signal
import subprocess
import threading
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from unittest.mock import patch

import pytest

from deployments.access.worker_interfaces import ExecCommand
from node.workers.stopping import STOPPING, Interrupted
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


@pytest.mark.parametrize("code", [0, 7])
def test_exit_codes_are_kept(bench: Bench, code: int) -> None:
    ended, log = bench.finish("sh", "-c", f"echo out; echo err >&2; exit {code}")
    assert ended.exit_code == code
    assert ended.cause is (Cause.EXIT_CODE if code else Cause.COMPLETED)
    assert ended.started_at
    assert ended.ended_at
    assert ended.started_at <= ended.ended_at
    assert sorted(log.split()) == ["err", "out"]
    assert bench.log(ended.execution_id, "stdout") == "out\n"
    assert bench.log(ended.execution_id, "stderr") == "err\n"


def test_missing_command_fails_the_start(bench: Bench) -> None:
    with pytest.raises(ExecutorError) as failed:
        bench.start("no-such-program")
    assert failed.value.cause is Cause.START_FAILED
    assert "no-such-program: not found" in failed.value.detail


def test_missing_working_directory_fails_the_start(bench: Bench) -> None:
    with pytest.raises(ExecutorError, match="/nowhere"):
        bench.start("true", params={"working_directory": "/nowhere"})


def test_scripts_run_in_their_order_before_the_command(bench: Bench) -> None:
    scripts = (("z", b"#!/bin/sh\necho first >> /work/log\n"), ("a", b"echo second >> /work/log\n"))
    ended, log = bench.finish("cat", "log", scripts=scripts)
    assert log == "first\nsecond\n"
    assert ended.cause is Cause.COMPLETED


def test_sandbox_beyond_its_reservation_is_oom_killed_first(bench: Bench) -> None:
    _, fixed = bench.finish("cat", "/proc/self/oom_score_adj")
    _, elastic = bench.finish("cat", "/proc/self/oom_score_adj", ram_limit_bytes=256 * MIB)
    assert int(fixed) == 200 < int(elastic)


def test_a_failing_script_is_named(bench: Bench) -> None:
    with pytest.raises(ExecutorError, match="script setup") as failed:
        bench.start("true", scripts=(("setup", b"echo broken >&2; exit 3"),))
    assert "broken" in failed.value.detail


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


def test_exec_command_is_oom_killed_before_the_site(bench: Bench) -> None:
    name = bench.start("sleep", "60").execution_id
    terminal = bench.executor.open_terminal(name, ExecCommand(argv=("cat", "/proc/self/oom_score_adj")))
    try:
        assert terminal.read() == ("stdout", b"200\n")
    finally:
        terminal.close()


def test_kill_records_its_cause(bench: Bench) -> None:
    name = bench.start("sh", "-c", "trap '' TERM; sleep 60").execution_id
    bench.executor.kill(name, Cause.DISK_LIMIT, "too much")
    ended = bench.executor.inspect(name)
    assert (ended.state, ended.cause, ended.detail) == (ExecutionState.EXITED, Cause.DISK_LIMIT, "too much")
    bench.executor.kill(name, Cause.KILLED, "again")
    assert bench.executor.inspect(name).cause is Cause.DISK_LIMIT


def test_external_kill_is_distinguished_from_out_of_memory(bench: Bench) -> None:
    name = bench.start("sleep", "60").execution_id
    for pid in bench.pids(name):
        with suppress(ProcessLookupError):  # the end of one may be the end of the others
            os.kill(pid, signal.SIGKILL)
    assert bench.ended(name).cause is Cause.KILLED


def test_stop_lets_the_process_exit_gracefully(bench: Bench) -> None:
    name = bench.start(
        "sh", "-c", "trap 'echo bye; exit 0' TERM; echo up; while :; do sleep 0.05; done"
    ).execution_id
    wait_for(lambda: "up" in bench.log(name), what="the trap")
    ended = bench.executor.stop(name, 20)
    assert (ended.state, ended.cause, ended.exit_code) == (ExecutionState.EXITED, Cause.STOPPED, 0)
    assert bench.log(name) == "up\nbye\n"
    assert bench.executor.stop(name, 20) == ended


def test_stop_kills_after_the_grace(bench: Bench) -> None:
    name = bench.start("sh", "-c", "trap '' TERM; echo up; while :; do sleep 0.05; done").execution_id
    wait_for(lambda: "up" in bench.log(name), what="the trap")
    ended = bench.executor.stop(name, 0.3)
    assert (ended.state, ended.cause, ended.exit_code) == (ExecutionState.EXITED, Cause.STOPPED, 137)


def test_a_worker_that_stops_does_not_wait_for_the_grace(bench: Bench) -> None:
    name = bench.start("sh", "-c", "trap '' TERM; echo up; while :; do sleep 0.05; done").execution_id
    wait_for(lambda: "up" in bench.log(name), what="the trap")
    threading.Timer(0.1, STOPPING.set).start()
    try:
        with pytest.raises(Interrupted):
            bench.executor.stop(name, 60)
    finally:
        STOPPING.clear()
    assert bench.executor.inspect(name).state is ExecutionState.RUNNING
    assert bench.executor.stop(name, 0).cause is Cause.STOPPED


def test_operations_on_a_missing_sandbox_are_harmless(bench: Bench) -> None:
    executor = bench.executor
    assert executor.inspect("nothing").state is ExecutionState.GONE
    assert executor.stop("nothing", 1).state is ExecutionState.GONE
    executor.kill("nothing", Cause.KILLED, "")
    executor.remove("nothing")
    executor.remove_deployment("nothing")
    with pytest.raises(ExecutorError, match="the sandbox is gone"):
        list(executor.read_logs("nothing", stream="both", follow=True))
    assert executor.measure_disk_usage("nothing") == 0
    assert executor.list_executions("did:key:somebody-else") == []


def test_logs_follow_until_the_end(bench: Bench) -> None:
    script = "echo one; while [ ! -e go ]; do sleep 0.02; done; echo two"
    name = bench.start("sh", "-c", script).execution_id
    found: list[bytes] = []
    reader = threading.Thread(
        target=lambda: found.extend(bench.executor.read_logs(name, stream="stdout", follow=True)), daemon=True
    )
    reader.start()
    wait_for(lambda: b"".join(found) == b"one\n", what="the first line")
    (bench.executor.root / name / "work" / "go").touch()
    reader.join(20)
    assert not reader.is_alive()
    assert b"".join(found) == b"one\ntwo\n"


def test_logs_follow_can_be_stopped(bench: Bench) -> None:
    name = bench.start("sleep", "60").execution_id
    asked = iter([False, False])
    assert (
        list(bench.executor.read_logs(name, stream="both", follow=True, stopped=lambda: next(asked, True)))
        == []
    )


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


def test_watch_reports_each_exit_once(bench: Bench) -> None:
    told: list[str] = []
    stop = threading.Event()
    watcher = threading.Thread(target=bench.executor.watch, args=(bench.node_did, told.append, stop))
    watcher.start()
    try:
        long = bench.start("sh", "-c", "while [ ! -e go ]; do sleep 0.02; done").execution_id
        short = bench.start("true").execution_id
        wait_for(lambda: short in told, what="the short one's end")
        assert long not in told
        (bench.executor.root / long / "work" / "go").touch()
        wait_for(lambda: long in told, what="the long one's end")
        assert told.count(short) == told.count(long) == 1
    finally:
        stop.set()
        watcher.join(10)
    assert not watcher.is_alive()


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


def test_status_emptied_by_a_power_cut_is_not_an_interrupted_start(bench):
    name = bench.finish("true")[0].execution_id
    (bench.executor.root / name / "status.json").write_text("")
    execution = bench.executor.inspect(name)
    assert (execution.state, execution.cause) == (ExecutionState.EXITED, Cause.GONE)


def test_remove_deletes_the_sandbox_folder_and_cgroups(bench: Bench) -> None:
    name = bench.start("sh", "-c", "mkdir d; touch d/f; chmod 000 d; sleep 60").execution_id
    folder = bench.executor.root / name
    groups = json.loads((folder / "request.json").read_text())["group_folders"]
    bench.executor.remove(name)
    assert not folder.exists()
    assert not any(Path(group).exists() for group in groups)
    assert bench.executor.inspect(name).state is ExecutionState.GONE
