"""Fixtures that the test modules of this folder share."""

from collections.abc import AsyncIterator
from dataclasses import replace
from typing import Any

import pytest

from capabilities.config.numbers import NUMBERS
from deployments.worker_interfaces import WORKER_INTERFACES
from dmsweb.addresses import gate, http, middleware
from node.outside import OUTSIDE as OF_THE_NODE
from tests.support.web.published_service import PublishedService
from workers.addresses import replicas


@pytest.fixture
async def shop(people: Any, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[PublishedService]:
    made = PublishedService(people)
    monkeypatch.setattr(OF_THE_NODE, "probe", None)
    monkeypatch.setattr(WORKER_INTERFACES, "connections", made)
    monkeypatch.setattr(middleware, "GATE", gate.VisitGate())
    monkeypatch.setattr(http, "POOL", http.ServiceConnectionPool())
    monkeypatch.setattr(replicas, "NUMBERS", replace(NUMBERS, visit_route_s=1e-6))
    yield made
