"""A guest site for tests of the lending pages."""

from __future__ import annotations

import pytest

from capabilities.models import Identity
from node.outside import OUTSIDE
from tests.support.deployments import factories
from tests.support.deployments.fake_orchestrator import FakeOrchestrator


@pytest.fixture
def guest(people, monkeypatch: pytest.MonkeyPatch) -> FakeOrchestrator:
    monkeypatch.setattr(OUTSIDE, "probe", None)
    lab = factories.make_owner("physics-lab")
    lab.kind = Identity.Kind.PEER
    lab.save()
    found = FakeOrchestrator(
        lab, people.node, factories.make_ensemble({"fit": factories.make_allocation("service")})
    )
    found.run("fit")
    return found
