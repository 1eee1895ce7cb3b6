"""This site on a machine whose clocks the test sets, and another site."""

import pytest

from node.models import Node
from node.outside import OUTSIDE
from tests.support.deployments import factories
from tests.support.deployments.billing import PartnerSite, machine

__all__ = ["machine"]


@pytest.fixture
def node(machine, monkeypatch) -> Node:
    monkeypatch.setattr(OUTSIDE, "probe", None)
    return factories.make_node(cpu_centicores=800)


@pytest.fixture
def lab(node) -> PartnerSite:
    return PartnerSite(node)
