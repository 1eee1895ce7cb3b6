"""Results that a node cannot store stay in their container or sandbox, for a bounded time and size."""

import errno
import os
from collections.abc import Iterator
from datetime import timedelta
from typing import Any

import pytest
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.models import Identity
from deployments.engine.advance import deployment_advance
from deployments.models import Allocation
from deployments.results.versions import load_recorded_results
from deployments.rules import states
from deployments.worker_interfaces import ExecCommand
from node.machines.services.ledger import ledger
from node.models import Node, Onboarding
from tests.support import runner as run
from tests.support.deployments import factories
from tests.support.executors.each_executor import executor, node
from tests.support.executors.waiting import has_ended, wait_until
from tests.support.resumed_jobs import limit_results, list_copied_files
from workers.exec.terminals import AllocationTerminals
from workers.executors.base import Cause, ExecutionState, ExecutorError
from workers.images.base import REFERENCE
from workers.results.builder import ResultsBuilder
from workers.runner.request import get_allocation_executor

__all__ = ["executor", "node"]
pytestmark = pytest.mark.django_db(transaction=True)
SCRIPT = "mkdir -p /work/out; cd /work/out; head -c 8000000 /dev/zero > large; echo small > small"
WHOLE = {"out": 0, "out/large": 8_000_000, "out/small": 6}


@pytest.fixture
def tight(monkeypatch: pytest.MonkeyPatch) -> None:
    limit_results(monkeypatch)


def started(node: Node, executor: str, owner: Identity | None = None) -> Allocation:
    execution: dict[str, Any] = {"type": executor, "cmd": ["sh", "-c", SCRIPT]}
    if executor == "docker":
        execution |= {"image": REFERENCE}
    resources = {"cpu": {"cores": 0.5}, "ram": {"size": "64MiB"}, "disk": {"size": "64MiB"}}
    one = factories.make_allocation(
        "task", resources=resources, executor=executor, execution=execution, results=["/work/out"]
    )
    deployment = factories.submit_ensemble(
        node, owner or factories.make_owner(), factories.make_ensemble({"one": one})
    )
    deployment_advance(deployment.pk)
    run.start_allocation(deployment.allocations.get().pk)
    return deployment.allocations.get()


def finished(node: Node, executor: str, owner: Identity | None = None) -> Allocation:
    row = started(node, executor, owner)
    wait_until(lambda: has_ended(row), "the task ended")
    return row


def stays(row: Allocation) -> bool:
    return get_allocation_executor(row).inspect(row.execution_id).state is not ExecutionState.GONE


@pytest.mark.ci
@pytest.mark.usefixtures("tight")
def test_oversized_results_can_be_copied_until_the_machine_is_offboarded(
    node: Node, executor: str, monkeypatch
) -> None:
    row = finished(node, executor)
    assert row.deployment.status == states.COMPLETED and load_recorded_results(row).retained_paths == [
        "/work/out"
    ]
    slow = AllocationTerminals().open(row.pk, ExecCommand(files="pack", argv=("/work/out",)))
    listed = get_allocation_executor(row).list_executions(node.identity.did)
    slow.close()
    assert [one.state for one in listed] == [ExecutionState.EXITED]
    run.reconcile_executions(node)
    assert list_copied_files(row) == (WHOLE, 0)
    assert 8_000_000 <= ledger(node).kept_containers.disk_bytes < 9_000_000
    Allocation.objects.update(ended_at=timezone.now() - timedelta(seconds=NUMBERS.log_kept_s + 1))
    monkeypatch.setitem(NUMBERS.__dict__, "results_kept_max_bytes", 1)
    run.reconcile_executions(node)
    assert stays(row)
    Onboarding.objects.all().delete()
    run.reconcile_executions(node)
    assert not stays(row) and load_recorded_results(row).retained_paths == []
    assert list_copied_files(row) == ({"out": 0, "out/small": 6}, 1)


@pytest.mark.parametrize("executor", ["docker"], indirect=True)
def test_failing_disk_loses_no_results_until_the_deployment_is_deleted(
    node: Node, executor: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(*arguments: object) -> None:
        kept.append(
            arguments
        )  # so that only the node closes the engine's archive, and not the garbage collector
        raise OSError(errno.EIO, os.strerror(errno.EIO))

    kept: list[object] = []
    monkeypatch.setattr(ResultsBuilder, "store_content", fail)
    row = finished(node, executor)
    assert list_copied_files(row) == (WHOLE, 0)
    row.deployment.delete()
    run.reconcile_executions(node)
    assert not stays(row)


@pytest.mark.parametrize("executor", ["process"], indirect=True)
def test_results_are_stored_when_the_engine_answers_again(
    node: Node, executor: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    def away(*_: object) -> Iterator[bytes]:
        patch.setattr(type(get_allocation_executor(Allocation.objects.get())), "inspect", away)
        asked.append(True)
        raise ExecutorError(Cause.ENGINE_UNREACHABLE, "the engine is away", transient=True)

    asked: list[bool] = []
    monkeypatch.setattr("workers.results.saving.PAUSE_S", 0.0)
    with monkeypatch.context() as patch:
        patch.setattr("workers.executors.process.archive.open_sandbox_archive", away)
        row = started(node, executor)
        wait_until(lambda: has_ended(row) or bool(asked), "the node tried to store them")
        assert row.status == Allocation.Status.RUNNING
    wait_until(lambda: has_ended(row), "the task ended")
    assert list_copied_files(row) == (WHOLE, 0) and not stays(row)
