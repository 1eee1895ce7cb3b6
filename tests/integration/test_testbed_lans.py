"""The machines on which the firewall and the routers are tested have no way out."""

from collections.abc import Iterator

import pytest

from tests.support.engine_machines import MachineNetwork, create_machines


@pytest.fixture(scope="module")
def bare() -> Iterator[MachineNetwork]:
    with create_machines("", "cone", engines=False) as made:
        yield made


def test_no_route_leads_out_of_the_namespaces(bare: MachineNetwork) -> None:
    routes = bare.internet.run("ip", "-4", "route", "show").splitlines()
    devices = {line.partition(" dev ")[2].split()[0] for line in routes}
    assert devices == {one.plan.name for one in bare.machines}
    assert not any(line.startswith("default") for line in routes)
