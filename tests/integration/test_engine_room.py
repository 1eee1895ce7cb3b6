"""Faults in the engine room: each ends with its reason, none keeps others waiting, no log is lost on the way."""

from collections.abc import Callable, Iterator
from typing import Any

import pytest

from deployments.allocations.rules.start_faults import FIRST_START_TRIES
from deployments.engine.advance import deployment_advance
from deployments.logs.rules.query import LogQuery
from deployments.logs.rules.text import LogPiece
from deployments.models import Allocation, Deployment
from deployments.rules import states
from node.models import Node
from tests.support import runner as run
from tests.support.deployments import factories
from tests.support.require import require
from tests.support.services import wait_for
from workers.executors import registry
from workers.executors.base import Cause, EngineFaultError, ExecutorError
from workers.logs.source import AllocationLogs, get_allocation_log_folder, store_attempt_log
from workers.runner.disk_limits import enforce_disk_limit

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
