"""Fixtures for a provider's node and the orchestrator that asks it for work."""

from typing import Any

import pytest

from capabilities.models import Identity
from node.models import Node
from node.outside import OUTSIDE
from tests.support.deployments import factories
from tests.support.deployments.fake_orchestrator import FakeOrchestrator


@pytest.fixture
def node(monkeypatch: pytest.MonkeyPatch) -> Node:
    monkeypatch.setattr(
        OUTSIDE, "probe", None
    )  # what this machine happens to have free is not the test's business
    return factories.make_node()


@pytest.fixture
def other() -> Identity:
    site = factories.make_owner("orchestrator")
    site.kind = Identity.Kind.PEER
    site.save()
    return site


@pytest.fixture
def site(node: Node, other: Identity) -> FakeOrchestrator:
    """An orchestrator with the services `one` and `two`, each on an ensemble node of its own."""
    tree: dict[str, Any] = {
        "allocations": {name: factories.make_allocation("service") for name in ("one", "two")},
        "nodes": {
            "n": {"allocations": ["one"], "failure_recovery": "redeploy"},
            "m": {"allocations": ["two"]},
        },
    }
    return FakeOrchestrator(other, node, tree)
