"""Arrays of tasks for tests of their pages."""

from typing import Any

import pytest

from node.models import Node
from node.outside import OUTSIDE
from tests.support.deployments.arrays import Batch


@pytest.fixture(autouse=True)
def executors_and_no_probe(monkeypatch: pytest.MonkeyPatch, people: Any) -> None:
    monkeypatch.setattr(OUTSIDE, "probe", None)
    Node.objects.update(executors={name: {"available": True} for name in ("docker", "process")})


def create_array(people: Any, indices: str = "0-5%2", **more: Any) -> Batch:
    return Batch.of(people.node, people.identity("bob"), indices, **more)


def get_array_url(batch: Batch) -> str:
    return f"/deployments/arrays/{batch.key}/"
