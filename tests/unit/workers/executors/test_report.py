"""What the worker tells of the executors on its machine."""

import pytest

from node.models import Node, NodeEvent
from tests.support.deployments import factories
from workers.executors import services as report
from workers.executors.base import Availability


@pytest.mark.django_db
def test_executor_change_found_concurrently_creates_one_event(monkeypatch: pytest.MonkeyPatch) -> None:
    Node.objects.filter(pk=factories.make_node().pk).update(executors={})
    found = {"process": Availability(True)}
    monkeypatch.setattr(report, "availability_report", lambda _: found)
    finders = [Node.objects.get(), Node.objects.get()]
    for node in finders:
        report.record_executors(node)
    assert [event.text for event in NodeEvent.objects.filter(kind="executor")] == [
        "this machine can run programs without a container"
    ]
