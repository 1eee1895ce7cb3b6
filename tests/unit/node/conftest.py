"""Fixtures that the test modules of this folder share."""

import pytest

from tests.support.node.messaging import create_local_site


@pytest.fixture
def here(monkeypatch):
    monkeypatch.setenv("DMS_ADVERTISE", "http://127.0.0.1:8765")
    with create_local_site() as made:
        yield made
