"""A node whose firewall is switched on. No test here has an executor, so none loads rules."""

import pytest

from node.models import Node
from node.outside import OUTSIDE
from tests.support.deployments import factories


@pytest.fixture
def node(db, settings, monkeypatch) -> Node:
    settings.FIREWALL = True
    monkeypatch.setattr(OUTSIDE, "probe", None)
    made = factories.make_node()
    made.hardware = {"address": "192.168.7.2"}
    made.save()
    return made
