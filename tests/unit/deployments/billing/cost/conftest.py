"""This site on a machine whose clocks the test sets, and another site."""

from __future__ import annotations

import pytest
import time_machine

from deployments.billing.cost.services import meter
from node.models import Node
from node.outside import OUTSIDE
from tests.support.deployments import factories
from tests.support.deployments.billing import BEGIN, MachineClocks, PartnerSite


@pytest.fixture
def machine(monkeypatch):
    with time_machine.travel(BEGIN, tick=False) as traveller:
        made = MachineClocks(traveller)
        monkeypatch.setattr(meter, "read_clock", made.read)
        yield made


@pytest.fixture
def node(machine, monkeypatch) -> Node:
    monkeypatch.setattr(OUTSIDE, "probe", None)
    return factories.make_node(cpu_centicores=800)


@pytest.fixture
def lab(node) -> PartnerSite:
    return PartnerSite(node)
