"""In every test of the engine, the rows after a step are the facts that its plan has expected."""

import pytest
from django.utils import timezone

from deployments.machines.loss import handle_node_heartbeat
from node.models import Node
from tests.support.deployments import factories
from tests.support.deployments.predicted_facts import check_predicted_facts

__all__ = ["check_predicted_facts"]


@pytest.fixture
def three(monkeypatch: pytest.MonkeyPatch) -> tuple[Node, Node, Node]:
    """The host, which offers hardly anything, and two further machines that have been seen just now."""
    host = factories.make_node(cpu_centicores=1)
    further = factories.make_node(), factories.make_node()
    monkeypatch.setenv("DMS_NODE_ID", str(host.pk))
    for node in further:
        handle_node_heartbeat(node, timezone.now(), starting=True)
    return host, *further
