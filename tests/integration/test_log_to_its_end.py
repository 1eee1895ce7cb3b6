"""What has written something is read to its last byte, however slowly, over its end and its removal."""

from typing import Any

import pytest

from deployments.engine.advance import deployment_advance
from deployments.logs.rules.query import LogQuery
from deployments.models import Allocation, Deployment
from deployments.rules import states
from node.models import Node
from tests.support import runner as run
from tests.support.deployments import factories
from tests.support.executors.each_executor import executor, node
from tests.support.require import require
from tests.support.rotation import rotate
from tests.support.services import wait_for
from workers.executors import registry
from workers.images.base import REFERENCE
from workers.logs import storage
from workers.logs.source import AllocationLogs

__all__ = ["executor", "node"]

pytestmark = pytest.mark.django_db(transaction=True)
GO = "while [ ! -e /tmp/go ]; do sleep 0.1; done"
LINES = 60_000
WRITTEN = b"".join(b"%d\n" % number for number in range(1, LINES + 1))


def started(node: Node, executor: str, kind: str, script: str) -> Allocation:
    execution: dict[str, Any] = {"type": executor, "cmd": ["sh", "-c", script]}
    if executor == "docker":
        execution["image"] = REFERENCE
    resources = {"cpu": {"cores": 0.5}, "ram": {"size": "64MiB"}, "disk": {"size": "64MiB"}}
    one = factories.make_allocation(kind, resources=resources, executor=executor, execution=execution)
    deployment = factories.submit_ensemble(
        node, factories.make_owner(), factories.make_ensemble({"one": one})
    )
    deployment_advance(deployment.pk)
    row = deployment.allocations.get()
    run.start_allocation(row.pk)
    row.refresh_from_db()
    return row


def ended(row: Allocation) -> bool:
    """Have the end noted and the execution removed, as the worker does it."""
    run.collect_execution(row.execution_id)
    row.refresh_from_db()
    return row.status in states.ALLOCATION_TERMINAL


@pytest.mark.parametrize(
    ("kind", "tail"),
    rotate(
        [("task", None), ("task", 50_000), ("service", 50_000), ("service", None)], 1, others=pytest.mark.soak
    ),
)
def test_reader_paused_past_the_end_of_a_task_gets_the_rest_of_the_log(
    node: Node, executor: str, kind: str, tail: int | None
) -> None:
    row = started(node, executor, kind, f"seq {LINES // 2}; {GO}; seq {LINES // 2 + 1} {LINES}")
    wait_for(lambda: text(row, tail=1) == b"30000\n", timeout_s=60, what="its first half")
    tail = tail and tail - LINES // 2
    chunks = AllocationLogs().read(row.pk, LogQuery(follow=True, stream="stdout", tail=tail))
    begun = next(chunks)
    go_on(row)
    wait_for(lambda: ended(row), timeout_s=60, what="its end")
    assert registry.get_executors(node.identity.did)[executor].list_executions(node.identity.did) == []
    assert begun + b"".join(chunks) == WRITTEN[-len(WRITTEN) if tail is None else WRITTEN.index(b"10001\n") :]


def go_on(row: Allocation) -> None:
    """Let the script write its second half."""
    executor = registry.get_executors(row.node.identity.did)[row.executor]
    executor.run_inside(row.execution_id, ["touch", "/tmp/go"], timeout_s=30, max_bytes=100)


def text(row: Allocation, **how: Any) -> bytes:
    return b"".join(AllocationLogs().read(row.pk, LogQuery(stream="stdout", **how)))


def test_crash_looping_service_shows_the_last_nonempty_log(node: Node) -> None:
    require("cgroup")
    row = started(node, "process", "service", "sleep 600")
    storage.store_log_pieces(row, 2, iter([[(1, 2, b"no such database\n")]]))
    storage.store_log_pieces(row, 3, iter([[]]))
    Allocation.objects.filter(pk=row.pk).update(attempt=4)
    said: list[bytes] = []
    source = AllocationLogs()
    assert b"".join(source.read(row.pk, LogQuery(), tell=said.append)) == b"no such database\n"
    assert said == [b"... this is the log of attempt 2: attempt 4 has written nothing yet\n"]
    follower = source.read(row.pk, LogQuery(follow=True), tell=said.append, stopped=lambda: len(said) > 2)
    assert b"".join(follower) == b"no such database\n"
    assert said[1:] == [b"... this is the log of attempt 2\n", b"... attempt 4 begins\n"]
    assert b"".join(source.read(row.pk, LogQuery(attempt=4), tell=said.append)) == b""
    Deployment.objects.filter(pk=row.deployment_id).update(status=states.RUNNING)
