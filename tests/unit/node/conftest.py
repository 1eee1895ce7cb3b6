"""Fixtures that the test modules of this folder share."""

import pytest

from node.outside import OUTSIDE
from tests.support.node.hardware import FixedProbe
from tests.support.node.messaging import create_local_site


@pytest.fixture(autouse=True)
def probe(monkeypatch: pytest.MonkeyPatch) -> FixedProbe:
    """A fixed machine, so that no result depends on the free disk or memory of the real one."""
    fixed = FixedProbe()
    monkeypatch.setattr(OUTSIDE, "probe", fixed)
    return fixed


@pytest.fixture
def here(monkeypatch):
    monkeypatch.setenv("DMS_ADVERTISE", "http://127.0.0.1:8765")
    with create_local_site() as made:
        yield made
