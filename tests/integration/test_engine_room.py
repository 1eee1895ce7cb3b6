"""Faults in the engine room: each ends with its reason, none keeps others waiting, no log is lost on the way."""

import shutil
from collections.abc import Callable, Iterator
from datetime import timedelta
from functools import partial
from typing import Any

import pytest
from django.conf import settings
from django.utils import timezone

from deployments.access.logs.query import LogQuery
from deployments.access.logs.text import LogPiece
from deployments.engine.advance import deployment_advance
from deployments.engine.sweeps import list_advanceable_deployments
from deployments.lifecycle.allocation.rules.start_faults import FIRST_START_TRIES
from deployments.lifecycle.allocation.services import wakeups
from deployments.lifecycle.allocation.services.recovery import request_attempt_restart
from deployments.lifecycle.version.selectors import load_version_allocations, load_version_ensemble
from deployments.models import Allocation, Deployment
from deployments.rules import states
from deployments.statements.requests import AskedForBy
from node.models import Node, Reservation
from tests.support import runner as run
from tests.support.deployments import factories
from tests.support.require import require
from tests.support.services import wait_for
from workers.executors import registry
from workers.executors.base import Cause, EngineFaultError, ExecutionState, ExecutorError
from workers.runner import advancing, reconciliation
from workers.runner.disks import enforce_disk_limit
from workers.runner.request import get_attempt_work_dir
from workers.streams.log.source import AllocationLogs, get_allocation_log_folder, store_attempt_log

pytestmark = pytest.mark.django_db(transaction=True)

# One file alone cannot grow beyond what was granted.
FILL = "for name in 1 2 3; do head -c 900000 /dev/zero > $name; done; echo full; sleep 600"


@pytest.fixture
def node() -> Iterator[Node]:
    require("cgroup")
    made = factories.make_node()
    yield made
    executor = registry.get_executors(made.identity.did)["process"]
    for execution in executor.list_executions(made.identity.did):
        executor.remove(execution.execution_id)


def submit(node: Node, kind: str, *words: str, count: int = 1, **changes: Any) -> Deployment:
    execution = {"execution": {"type": "process", "cmd": list(words)}} | changes
    small = {"cpu": {"cores": 0.1}, "ram": {"size": "64MiB"}, "disk": {"size": "1MiB"}}
    one = factories.make_allocation(kind, resources=small, **execution)
    tree = factories.make_ensemble({f"a{number}": one for number in range(count)})
    deployment = factories.submit_ensemble(node, factories.make_owner(), tree)
    deployment_advance(deployment.pk)
    return deployment


def started(node: Node, kind: str, *words: str) -> Allocation:
    row = submit(node, kind, *words).allocations.get()
    run.start_allocation(row.pk)
    row.refresh_from_db()
    return row


def status_of(row: Allocation | Deployment) -> str:
    key = row.deployment_id if isinstance(row, Allocation) else row.pk
    return Deployment.objects.get(pk=key).status


def text(row: Allocation, stopped: Callable[[], bool] = lambda: False, **how: Any) -> bytes:
    return b"".join(AllocationLogs().read(row.pk, LogQuery(stream="stdout", **how), stopped=stopped))


def test_unexpected_start_error_fails_the_allocation_with_its_reason(node: Node) -> None:
    row = submit(node, "task", "true").allocations.get()
    Allocation.objects.filter(pk=row.pk).update(granted={"cpu": "?"})
    run.start_allocation(row.pk)
    row.refresh_from_db()
    assert (row.status, row.reason) == ("failed", "start_failed")
    assert row.detail.startswith("the machine could not prepare the service; ")
    assert status_of(row) == states.FAILED
    assert not Reservation.objects.exists()


def test_unreadable_deployment_does_not_block_others(node: Node) -> None:
    broken = factories.submit_ensemble(
        node, factories.make_owner(), factories.make_ensemble({"one": factories.make_allocation()})
    )
    broken.versions.update(ensemble={"V1": {"allocations": 1}})
    good = factories.submit_ensemble(
        node, factories.make_owner(), factories.make_ensemble({"one": factories.make_allocation()})
    )
    run.resume_work(node)
    assert status_of(good) in {states.RUNNING, states.COMPLETED}
    broken.refresh_from_db()
    assert (broken.status, broken.reason.partition(":")[0]) == (states.FAILED, "its file cannot be read")


def test_running_allocation_with_an_unreadable_version_continues_and_can_be_stopped(node: Node) -> None:
    row = started(node, "service", "sleep", "600")
    row.deployment.versions.update(ensemble={"V1": {"allocations": 1}})
    for cached in (load_version_ensemble, load_version_allocations):
        cached.cache_clear()
    with pytest.raises(ValueError, match="not a V1 ensemble"):
        deployment_advance(row.deployment_id)
    Deployment.objects.update(desired="stop")
    run.resume_work(node)
    assert status_of(row) == states.COMPLETED


def test_sweep_skips_steadily_running_deployments(node: Node) -> None:
    row = started(node, "service", "sleep", "600")
    assert status_of(row) == states.RUNNING
    assert list_advanceable_deployments(node, timezone.now()) == []
    Deployment.objects.filter(pk=row.deployment_id).update(desired="stop")
    assert list_advanceable_deployments(node, timezone.now()) == [row.deployment_id]
    run.resume_work(node)
    run.resume_work(node)
    assert status_of(row) == states.COMPLETED
    assert list_advanceable_deployments(node, timezone.now()) == []


def test_allocation_past_its_deadline_is_not_started(node: Node) -> None:
    deployment = submit(node, "service", "sleep", "600")
    late = timezone.now() - timedelta(seconds=1)
    Deployment.objects.filter(pk=deployment.pk).update(deadline_at=late)
    run.resume_work(node)
    assert status_of(deployment) == states.FAILED
    assert not deployment.events.filter(text__contains="a0 started").exists()
    assert deployment.allocations.get().status == "terminated"


def test_node_is_woken_once_to_stop_the_allocations_of_a_deployment(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    deployment = submit(node, "service", "sleep", "600", count=6)
    woken: list[str] = []

    def wake(task: str, key: str, *, queue: str) -> None:
        if task == wakeups.SYNC_TASK:
            woken.append(key)

    monkeypatch.setattr(wakeups, "enqueue_on_commit", wake)
    Deployment.objects.filter(pk=deployment.pk).update(desired="stop")
    for row in deployment.allocations.all():
        deployment_advance(deployment.pk)
        run.stop_allocation(row.pk)
    assert status_of(deployment) == states.COMPLETED
    assert woken == [deployment.pk]


def test_pending_allocation_can_be_stopped_without_its_engine(
    node: Node, monkeypatch: pytest.MonkeyPatch, tmp_path: Any
) -> None:
    monkeypatch.setenv("DOCKER_HOST", f"unix://{tmp_path}/nothing.sock")
    registry._executors_by_process.clear()
    docker = {"type": "docker", "image": "alpine:3", "cmd": ["true"]}
    deployment = submit(node, "service", executor="docker", execution=docker)
    row = deployment.allocations.get()
    run.start_allocation(row.pk)
    row.refresh_from_db()
    assert row.status == "pending"
    assert row.progress.startswith("waiting: ")
    Deployment.objects.filter(pk=deployment.pk).update(desired="stop")
    deployment_advance(deployment.pk)
    run.stop_allocation(row.pk)
    assert status_of(deployment) == states.COMPLETED
    registry._executors_by_process.clear()


def test_restart_waits_for_a_port_that_is_in_use(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    row = started(node, "service", "sleep", "600")
    executor = registry.get_executors(node.identity.did)["process"]

    def refuse_port(*_: object) -> None:
        raise ExecutorError(Cause.START_FAILED, "a port is already in use", transient=True)

    request_attempt_restart(row, AskedForBy("alice"))
    run.stop_allocation(row.pk)
    with monkeypatch.context() as patched:
        patched.setattr(executor, "start", refuse_port)
        run.resume_work(node)
    row.refresh_from_db()
    assert (row.status, row.progress) == ("pending", "waiting: a port is already in use")
    run.resume_work(node)
    row.refresh_from_db()
    assert (row.status, row.attempt) == ("running", 2)


@pytest.mark.parametrize(
    ("faults", "status"), [(FIRST_START_TRIES - 1, "running"), (FIRST_START_TRIES, "failed")]
)
def test_first_start_is_repeated_a_few_times_after_a_fault_of_the_engine(
    node: Node, monkeypatch: pytest.MonkeyPatch, faults: int, status: str
) -> None:
    row = submit(node, "task", "sleep", "600").allocations.get()
    executor = registry.get_executors(node.identity.did)["process"]

    def fail(*_: object) -> None:
        raise EngineFaultError(Cause.START_FAILED, "id already in use", transient=True)

    with monkeypatch.context() as patched:
        patched.setattr(executor, "start", fail)
        for _ in range(faults):
            run.start_allocation(row.pk)
    run.resume_work(node)
    row.refresh_from_db()
    assert (row.status, row.attempt) == (status, 1)


def test_stop_that_waits_for_the_engine_shows_that_as_progress(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    row = started(node, "service", "sleep", "600")
    executor = registry.get_executors(node.identity.did)["process"]

    def away(*_: object) -> None:
        raise ExecutorError(Cause.ENGINE_UNREACHABLE, "the engine is away", transient=True)

    Deployment.objects.filter(pk=row.deployment_id).update(desired="stop")
    with monkeypatch.context() as patched:
        patched.setattr(executor, "stop", away)
        run.resume_work(node)
    row.refresh_from_db()
    assert (row.status, row.progress) == ("running", "waiting: the engine is away")
    run.resume_work(node)
    assert status_of(row) == states.COMPLETED


def test_an_ended_allocation_leaves_no_folder(node: Node) -> None:
    row = started(node, "task", "true")

    def ended() -> bool:
        run.collect_execution(row.execution_id)
        return status_of(row) == states.COMPLETED

    wait_for(ended, what="its end")
    assert not get_attempt_work_dir(row).exists()


def test_sweep_does_not_end_a_deployment_that_still_has_executions(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    row = started(node, "task", "sleep", "2")
    executor = registry.get_executors(node.identity.did)["process"]
    remove, seen = executor.remove, list[str]()

    def removing(execution_id: str) -> None:
        if executor.inspect(execution_id).state is not ExecutionState.GONE:
            reconciliation.resume_pending_work(node, runner)
            seen.append(status_of(row))
        remove(execution_id)

    monkeypatch.setattr(executor, "remove", removing)
    runner = run.InlineRunner(node.pk)

    def ended() -> bool:
        reconciliation.reconcile_executions(node, runner)
        return status_of(row) == states.COMPLETED

    wait_for(ended, what="its end")
    assert seen == [states.RUNNING]


def test_allocation_that_exceeds_its_disk_limit_is_ended(node: Node) -> None:
    row = started(node, "service", "sh", "-c", FILL)
    executor = registry.get_executors(node.identity.did)["process"]
    # The sandbox may be ended for it before the script is done.
    wait_for(lambda: executor.measure_disk_usage(row.execution_id) > 1 << 20, what="its writing")
    enforce_disk_limit(Allocation.objects.get(pk=row.pk))
    run.collect_execution(row.execution_id)
    row.refresh_from_db()
    assert (row.status, row.reason) == ("failed", "disk_limit")
    assert "disk limit" in Deployment.objects.get(pk=row.deployment_id).reason


def test_execution_being_removed_reports_no_disk_usage(node: Node) -> None:
    row = started(node, "service", "sleep", "600")
    executor = registry.get_executors(node.identity.did)["process"]
    (work,) = settings.DMS_HOME.path("work", "process").glob(f"*/{row.execution_id}/work")
    shutil.rmtree(work)
    assert executor.measure_disk_usage(row.execution_id) == 0


def test_stored_log_is_not_overwritten_when_the_execution_is_gone(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    row = started(node, "service", "sh", "-c", "echo kept; sleep 600")
    wait_for(lambda: text(row) == b"kept\n", what="the line")
    AllocationLogs().write(row.pk)
    executor = registry.get_executors(node.identity.did)["process"]

    def away(*_: object, **__: object) -> Iterator[list[LogPiece]]:
        yield [(1, 1, b"ke")]
        raise ExecutorError(Cause.ENGINE_UNREACHABLE, "away", transient=True)

    with monkeypatch.context() as patched:
        patched.setattr(executor, "read_log_pieces", away)
        store_attempt_log(row)
    assert (get_allocation_log_folder(row) / "stdout.log").read_bytes() == b"kept\n"
    executor.remove(row.execution_id)
    run.collect_execution(row.execution_id)
    row.refresh_from_db()
    assert (row.status, row.reason) == ("failed", "gone")
    assert text(row) == b"kept\n"


def test_reader_arriving_just_after_removal_gets_the_stored_log(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    row = started(node, "service", "sh", "-c", "echo kept; sleep 600")
    wait_for(lambda: text(row) == b"kept\n", what="the line")
    executor = registry.get_executors(node.identity.did)["process"]
    real = executor.read_log_pieces

    def removed_meanwhile(*arguments: Any, **options: Any) -> Iterator[list[LogPiece]]:
        with monkeypatch.context() as patched:
            patched.setattr(executor, "read_log_pieces", real)
            Allocation.objects.filter(pk=row.pk).update(desired="stop")
            run.stop_allocation(row.pk)
        raise ExecutorError(Cause.GONE, "removed")
        yield []

    monkeypatch.setattr(executor, "read_log_pieces", removed_meanwhile)
    assert text(row) == b"kept\n"


def test_log_follower_waits_for_the_allocation_to_start(node: Node) -> None:
    row = submit(node, "task", "sh", "-c", "sleep 0.3; echo late").allocations.get()
    waited: list[int] = []

    def asked() -> bool:
        waited.append(1)
        if len(waited) == 2:
            run.start_allocation(row.pk)
        row.refresh_from_db(fields=["execution_id"])
        if row.execution_id:
            # The start does not look at the end; here no sweep of a worker does either.
            run.collect_execution(row.execution_id)
        return False

    assert text(row, follow=True, stopped=asked) == b"late\n"


def test_the_execution_is_gone_before_the_deployment_has_ended(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    row = started(node, "service", "sleep", "600")
    executor = registry.get_executors(node.identity.did)["process"]
    seen: list[ExecutionState] = []

    def look(deployment_id: str) -> str:
        seen.append(executor.inspect(row.execution_id).state)
        return deployment_advance(deployment_id)

    monkeypatch.setattr(advancing, "deployment_advance", look)
    Deployment.objects.filter(pk=row.deployment_id).update(desired="stop")
    deployment_advance(row.deployment_id)
    run.stop_allocation(row.pk)
    assert seen == [ExecutionState.GONE]
    assert status_of(row) == states.COMPLETED


def test_listed_exit_is_collected_without_inspecting_running_executions(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    runs, ended = started(node, "service", "sleep", "600"), started(node, "service", "sh", "-c", "sleep 0.3")
    looked: list[str] = []
    runner = run.InlineRunner(node.pk)
    runner.record_exits = looked.extend
    executor = registry.get_executors(node.identity.did)["process"]
    wait_for(
        lambda: executor.inspect(ended.execution_id).state == ExecutionState.EXITED,
        what="the end of the quick one",
    )
    reconciliation.reconcile_executions(node, runner)
    assert looked == [ended.execution_id]
    wait_for(partial(Allocation.objects.filter(pk=runs.pk, status="running").exists), what="the other")


def test_an_attempt_that_runs_too_long_is_ended_with_its_reason(node: Node) -> None:
    row = submit(node, "task", "sleep", "600", max_runtime="1s").allocations.get()
    run.start_allocation(row.pk)
    row.refresh_from_db()
    assert row.status == "running"

    def over() -> bool:
        run.resume_work(node)
        run.collect_execution(row.execution_id)
        row.refresh_from_db()
        return row.status != "running"

    wait_for(over, what="its end", every_s=0.3)
    assert (row.status, row.reason) == ("failed", "max_runtime")
    assert "1.0 s, its max_runtime" in row.detail
    assert status_of(row) == states.FAILED
