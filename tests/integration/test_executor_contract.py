"""What the runner relies on in every executor. Simulations are only as true as their stand-in passes this."""

import tarfile
import threading
import uuid
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import UTC, datetime
from io import BytesIO
from pathlib import Path

import pytest

from deployments.ensemble.workload.model import Workload
from tests.integration.process_site import process_bench
from tests.support.executors.docker_requests import make_request
from tests.support.require import require
from tests.support.services import wait_for
from tests.support.simulation.engine import Engine
from tests.support.simulation.executor import SimulatedExecutor
from tests.support.simulation.scheduler import Scheduler
from tests.support.simulation.standard_library import simulate_standard_library
from workers.executors.base import AbsentPathError, Cause, Execution, ExecutionState, Executor, ExecutorError
from workers.executors.order import ExecutionRequest, Mount
from workers.images.base import REFERENCE

pytestmark = pytest.mark.ci

DOCKER = pytest.param("docker", marks=pytest.mark.engines)
WAIT_S = 60
FOR_EVER = "echo ready; sleep 1000"


@dataclass
class Subject:
    executor: Executor
    node_did: str
    folder: Path
    deployment_id: str

    def make_request(self, script: str, **changes) -> ExecutionRequest:
        image = {} if self.executor.name == "process" else {"image": REFERENCE}
        return make_request(
            execution_id=uuid.uuid4().hex,
            allocation_id=f"{self.deployment_id}_here.main",
            deployment_id=self.deployment_id,
            node_did=self.node_did,
            executor=self.executor.name,
            workload=Workload.from_params({"cmd": ["sh", "-c", script], **image}),
            cpu_centicores=50,
            ram_bytes=64 << 20,
            work_dir=self.folder,
            **changes,
        )

    def start(self, script: str, **changes) -> str:
        return self.executor.start(self.make_request(script, **changes)).execution_id

    def start_until_ready(self, script: str = FOR_EVER) -> str:
        execution_id = self.start(script)
        wait_for(lambda: "ready" in self.read_log(execution_id), what="its first line", timeout_s=WAIT_S)
        return execution_id

    def wait_for_exit(self, execution_id: str) -> Execution:
        def has_exited():
            return self.executor.inspect(execution_id).state is ExecutionState.EXITED

        wait_for(has_exited, what="its exit", timeout_s=WAIT_S)
        return self.executor.inspect(execution_id)

    def read_log(self, execution_id: str, stream: str = "both", **options) -> str:
        return b"".join(self.executor.read_logs(execution_id, stream=stream, **options)).decode()

    def list_ids(self) -> list[str]:
        return [execution.execution_id for execution in self.executor.list_executions(self.node_did)]


@pytest.fixture(params=[DOCKER, "process", "stand_in"])
def subject(request) -> Subject:
    return request.getfixturevalue(f"{request.param}_subject")


@pytest.fixture
def docker_subject(rig) -> Subject:
    return Subject(rig.docker, rig.node, rig.home, rig.deployment)


@pytest.fixture
def process_subject() -> Iterator[Subject]:
    require("cgroup")
    require("bwrap")
    with process_bench("bwrap") as bench:
        yield Subject(bench.executor, bench.node_did, bench.home, "d")


@pytest.fixture
def stand_in_subject(tmp_path) -> Iterator[Subject]:
    scheduler = Scheduler()
    with simulate_standard_library(scheduler, datetime.now(UTC), seed=0):
        engine = Engine(scheduler, tmp_path, programs={})
        yield Subject(SimulatedExecutor("docker", engine), "did:key:node", tmp_path, "d")
        engine.restart()
        scheduler.sleep(1)
    assert not scheduler.errors


@pytest.mark.parametrize(("code", "cause"), [(0, Cause.COMPLETED), (7, Cause.EXIT_CODE)])
def test_exit_keeps_code_times_and_log(subject, code, cause):
    request = subject.make_request(f"echo one; echo two; echo wrong >&2; exit {code}")
    subject.executor.start(request)

    ended = subject.wait_for_exit(request.execution_id)

    assert (ended.exit_code, ended.cause) == (code, cause)
    assert (ended.allocation_id, ended.deployment_id) == (request.allocation_id, request.deployment_id)
    assert ended.started_at <= ended.ended_at
    assert subject.read_log(request.execution_id, "stdout") == "one\ntwo\n"
    assert subject.read_log(request.execution_id, "stderr") == "wrong\n"
    # A stop that comes too late must not hide that the work was done.
    assert subject.executor.stop(request.execution_id, 1).cause is cause


def test_second_start_adopts_the_execution_and_never_runs_it_again(subject):
    request = subject.make_request(FOR_EVER)
    subject.executor.prepare(request)
    assert subject.executor.inspect(request.execution_id).state is ExecutionState.GONE

    first, second = subject.executor.start(request), subject.executor.start(request)
    assert first.state is second.state is ExecutionState.RUNNING
    assert first.started_at == second.started_at
    assert subject.list_ids() == [request.execution_id]
    assert subject.executor.list_executions("did:key:another") == []
    assert list(subject.executor.read_stats([request.execution_id, "unknown"])) == [request.execution_id]

    subject.executor.stop(request.execution_id, 0)
    assert subject.executor.start(request).state is ExecutionState.EXITED


def test_stop_signals_the_program_and_is_reported_as_a_stop(subject):
    stopped = subject.executor.stop(subject.start_until_ready(), WAIT_S)

    assert (stopped.state, stopped.cause, stopped.exit_code) == (ExecutionState.EXITED, Cause.STOPPED, 143)


def test_stop_kills_a_program_that_ignores_the_signal(subject):
    stopped = subject.executor.stop(subject.start_until_ready(f"trap '' TERM; {FOR_EVER}"), 1)

    assert (stopped.state, stopped.cause, stopped.exit_code) == (ExecutionState.EXITED, Cause.STOPPED, 137)


def test_first_cause_of_a_kill_is_kept(subject):
    execution_id = subject.start_until_ready()

    subject.executor.kill(execution_id, Cause.CUT_OFF, "its lease was over")
    subject.wait_for_exit(execution_id)
    subject.executor.kill(execution_id, Cause.UNHEALTHY, "too late")

    ended = subject.executor.stop(execution_id, 1)
    assert (ended.cause, ended.exit_code) == (Cause.CUT_OFF, 137)
    assert "its lease was over" in ended.detail


def test_removal_ends_a_running_execution_and_later_calls_are_harmless(subject):
    execution_id = subject.start(FOR_EVER)

    for _ in range(2):
        subject.executor.remove(execution_id)
    subject.executor.kill(execution_id, Cause.KILLED, "")

    assert subject.executor.inspect(execution_id).state is ExecutionState.GONE
    assert subject.executor.stop(execution_id, 1).state is ExecutionState.GONE
    assert subject.list_ids() == []
    for _ in range(2):
        subject.executor.remove_deployment(subject.deployment_id)
    assert subject.executor.list_deployments(subject.node_did) == []


def test_watch_reports_earlier_and_later_ends(subject):
    earlier, later = subject.start("true"), subject.start(FOR_EVER)
    subject.wait_for_exit(earlier)
    ends, stop = [], threading.Event()
    watch = threading.Thread(target=subject.executor.watch, args=(subject.node_did, ends.append, stop))
    watch.start()
    try:
        wait_for(lambda: earlier in ends, what="the earlier end", timeout_s=WAIT_S)
        assert later not in ends
        subject.executor.kill(later, Cause.KILLED, "")
        wait_for(lambda: later in ends, what="the later end", timeout_s=WAIT_S)
    finally:
        stop.set()
        watch.join()


def test_followed_log_ends_with_the_execution(subject):
    execution_id = subject.start("echo one; sleep 0.5; echo two")

    assert subject.read_log(execution_id, follow=True) == "one\ntwo\n"
    assert subject.read_log(execution_id, tail=1) == "two\n"


def test_files_are_handed_out_after_the_end(subject):
    execution_id = subject.start("mkdir -p /work/out; echo weights > /work/out/model")
    subject.wait_for_exit(execution_id)

    path, chunks = subject.executor.open_archive(execution_id, "/work/out")

    with tarfile.open(fileobj=BytesIO(b"".join(chunks))) as archive:
        assert (path, archive.extractfile("out/model").read()) == ("/work/out", b"weights\n")
    with pytest.raises(AbsentPathError):
        subject.executor.open_archive(execution_id, "/work/nothing")


def test_volume_outlives_its_execution(subject):
    volume = subject.folder / "work" / "volumes" / "data"
    volume.mkdir(parents=True)
    volume.chmod(0o777)
    execution_id = subject.start("echo row > /data/table", mounts=(Mount(volume, "/data"),))

    assert subject.wait_for_exit(execution_id).exit_code == 0
    subject.executor.remove(execution_id)

    assert (volume / "table").read_text() == "row\n"


# A sandbox starts at once, so it has nothing to cancel.
@pytest.mark.parametrize("subject", [DOCKER, "stand_in"], indirect=True)
def test_cancelled_start_runs_nothing(subject):
    request = subject.make_request(FOR_EVER, cancelled=lambda: True)

    with pytest.raises(ExecutorError) as raised:
        subject.executor.start(request)

    assert raised.value.cause is Cause.STOPPED
    assert subject.executor.inspect(request.execution_id).state is ExecutionState.GONE
