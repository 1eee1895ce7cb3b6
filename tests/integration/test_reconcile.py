"""Rows and what runs are brought together again after anything: real sandboxes, real rows, no worker needed."""

import threading
from collections.abc import Iterator
from datetime import timedelta
from typing import Any

import pytest
from django.db import close_old_connections
from django.utils import timezone

from deployments.engine.advance import deployment_advance
from deployments.logs.rules.query import LogQuery
from deployments.machines.loss import handle_node_heartbeat
from deployments.models import Allocation, Deployment
from deployments.rules import states
from node.models import Node
from tests.support import runner as run
from tests.support.deployments import factories
from tests.support.executors.waiting import WAIT_S, wait_until
from tests.support.require import require
from workers.executors import registry
from workers.executors.base import ExecutionState
from workers.logs.source import AllocationLogs
from workers.runner import reconciliation
from workers.runner.sync import NodeRunner

pytestmark = pytest.mark.django_db(transaction=True)


@pytest.fixture
def node() -> Iterator[Node]:
    require("cgroup")
    made = factories.make_node()
    yield made
    executor = registry.get_executors(made.identity.did)["process"]
    for execution in executor.list_executions(made.identity.did):
        executor.remove(execution.execution_id)


def command(*words: str) -> dict[str, Any]:
    return {"execution": {"type": "process", "cmd": list(words)}}


def deploy(node: Node, kind: str, *words: str) -> Allocation:
    owner = factories.make_owner()
    tree = factories.make_ensemble({"one": factories.make_allocation(kind, **command(*words))})
    deployment = factories.submit_ensemble(node, owner, tree)
    deployment_advance(deployment.pk)
    return deployment.allocations.get()


def status_of(row: Allocation) -> str:
    return Deployment.objects.get(pk=row.deployment_id).status


def test_missed_exit_is_detected(node: Node) -> None:
    row = deploy(node, "service", "sh", "-c", "exit 3")
    run.start_allocation(row.pk)

    def found() -> bool:
        run.reconcile_executions(node)
        row.refresh_from_db()
        return row.status == "failed"

    wait_until(found, "the end was found")
    assert (row.reason, row.exit_code) == ("exit_code", 3)
    assert status_of(row) == states.FAILED


def test_execution_without_an_allocation_is_removed(node: Node) -> None:
    row = deploy(node, "service", "sleep", "600")
    run.start_allocation(row.pk)
    Allocation.objects.filter(pk=row.pk).update(status="terminated")
    executor = registry.get_executors(node.identity.did)["process"]
    assert executor.inspect(row.execution_id).state == ExecutionState.RUNNING
    run.reconcile_executions(node)
    assert executor.inspect(row.execution_id).state == ExecutionState.GONE


def test_returning_node_stores_the_log_of_a_moved_allocation_and_removes_it(node: Node) -> None:
    service = factories.make_allocation("service", **command("sh", "-c", "echo before; sleep 600"))
    nodes = {"here": {"allocations": ["one"], "failure_recovery": "redeploy"}}
    deployment = factories.submit_ensemble(
        node, factories.make_owner(), factories.make_ensemble({"one": service}, nodes=nodes)
    )
    run.resume_work(node)
    old = deployment.allocations.get()

    def log_of(row: Allocation) -> bytes:
        return b"".join(AllocationLogs().read(row.pk, LogQuery(stream="stdout", attempt=row.attempt)))

    wait_until(lambda: log_of(old) == b"before\n", "it has written")
    Node.objects.update(lost_at=timezone.now() - timedelta(hours=1))
    assert deployment_advance(deployment.pk) == states.UPDATING
    reconciliation.remove_orphaned_executions(node)
    executor = registry.get_executors(node.identity.did)["process"]
    assert (executor.inspect(old.execution_id).state, log_of(old)) == (ExecutionState.GONE, b"before\n")
    # Its next instance may well come to the same node.
    handle_node_heartbeat(node, timezone.now())
    deployment.bid_requests.update(created_at=timezone.now() - timedelta(hours=1))
    run.resume_work(node)
    run.reconcile_executions(node)
    new = deployment.allocations.get()
    assert (new.replaces, new.status, status_of(new)) == (old, "running", states.RUNNING)
    assert [one.allocation_id for one in executor.list_executions(node.identity.did)] == [new.pk]
    wait_until(lambda: log_of(new) == b"before\n", "the new one has written")


def test_concurrent_messages_start_an_allocation_once(node: Node) -> None:
    row = deploy(node, "service", "sleep", "600")
    gate, runner = threading.Barrier(4), NodeRunner(node.pk)

    def worker() -> None:
        gate.wait()
        runner.sync()
        close_old_connections()

    threads = [threading.Thread(target=worker) for _ in range(4)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(WAIT_S)
    row.refresh_from_db()
    assert (row.status, row.attempt) == ("running", 1)
    executor = registry.get_executors(node.identity.did)["process"]
    assert len(executor.list_executions(node.identity.did)) == 1
    assert row.events.filter(text__contains="started").count() == 1
    wait_until(lambda: status_of(row) == states.RUNNING, "the engine has heard of it")
