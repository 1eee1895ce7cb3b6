"""The cost of one task does not grow with the tasks before it."""

from itertools import count

import pytest
from django.db import connection
from django.utils import timezone

from bench.crowd import add
from deployments.allocations.services.assignments import list_node_assignments
from deployments.engine.advance import list_advanceable_deployments
from deployments.models import Allocation, Deployment
from deployments.networks.names import find_layout_executor
from node.outside import OUTSIDE
from tests.support.deployments.arrays import Batch
from tests.support.web.people import People, people  # noqa: F401

pytestmark = pytest.mark.ci


@pytest.mark.sqlite  # it counts the steps of SQLite's machine
def test_database_cost_per_task_does_not_grow_after_hundreds_have_ended(
    people: People,  # noqa: F811
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(OUTSIDE, "probe", None)
    node, owner = people.node, people.identity("bob")

    def steps_of_one_task() -> int:
        steps = count()
        connection.connection.set_progress_handler(lambda: next(steps) < 0, 10)
        try:
            batch = Batch.of(node, owner, "0")
            row = Allocation.objects.get(deployment=batch.task(0).deployment_id)
            assert [
                one.key for one in list_node_assignments(node.pk, [row.execution_id], timezone.now())
            ] == [row.pk]
            find_layout_executor(row.deployment_id, node.pk)
            list_advanceable_deployments(node, timezone.now())
            batch.end(0)
            batch.feed()
        finally:
            connection.connection.set_progress_handler(None, 0)
        assert batch.row.ended
        return next(steps)

    first = steps_of_one_task()
    add(0, 300, node=node, owners=[owner], now=timezone.now())
    Deployment.objects.update(status="Completed", queued_at=None, completed_at=timezone.now())
    Allocation.objects.update(status="completed")
    assert steps_of_one_task() <= 1.1 * first
