"""The public ports of a guest are closed to the lender's network, unless the lender allows them."""

import pytest

from capabilities.models import Identity
from deployments.ensemble.parts import build_address_variables
from deployments.models import Allocation
from deployments.remote.rules import RemoteInstanceReport
from deployments.rules.ports import PortBinding, close_ports
from node.models import Allowance, Node
from tests.support.deployments import factories
from tests.support.deployments.fake_orchestrator import FakeOrchestrator
from workers.runner.request import build_work_order
from workers.runner.start_actions import update_guest_ports

pytestmark = [pytest.mark.ci, pytest.mark.django_db]
DOCKER = {"type": "docker", "image": "web:1"}


@pytest.fixture
def site(node: Node) -> FakeOrchestrator:
    lab = factories.make_owner("physics-lab")
    lab.kind = Identity.Kind.PEER
    lab.save()
    return FakeOrchestrator(lab, node, {})


def run_web(site: FakeOrchestrator, public: int | str = 20080) -> Allocation:
    site.tree = factories.make_ensemble(
        {"web": factories.make_allocation("service", executor="docker", execution=DOCKER)}
    )
    site.tree["nodes"]["here"]["ports"] = [{"public": public, "private": 80, "allocation": "web"}]
    site.run("web")
    return site.row("web")


@pytest.mark.parametrize("public", [20080, 0, "0.0.0.0:20080", "[::]:20080", "192.168.1.5:20080"])
def test_port_of_a_guest_listens_only_on_loopback(site: FakeOrchestrator, public: int | str) -> None:
    (port,) = build_work_order(run_web(site, public), make_folders=False).ports
    assert port.address == "127.0.0.1"
    assert RemoteInstanceReport.parse(site.report()["web", 1].document()).ports_closed


def test_each_start_follows_the_allowance(site: FakeOrchestrator) -> None:
    allowance = Allowance.objects.create(node=site.node, allowance="public_ports")
    row = run_web(site)
    assert row.bindings == (PortBinding(20080, 80),)
    assert not site.report()["web", 1].ports_closed
    allowance.delete()
    update_guest_ports(row)
    assert site.row("web").bindings == (PortBinding(20080, 80, address="127.0.0.1"),)
    assert "machines allow public_ports" in site.row("web").timeline_lines
    Allowance.objects.create(node=site.node, allowance="public_ports")
    update_guest_ports(row)
    assert site.row("web").bindings == (PortBinding(20080, 80),)


def test_variables_of_a_closed_port_lead_through_the_private_network() -> None:
    ports = close_ports([{"public": 20080, "private": 80, "protocol": "tcp"}])
    assert build_address_variables({"web": ports}, {"web": "192.0.2.1"}, {"web": "front"}) == {
        "DMS_WEB_HOST": "front",
        "DMS_WEB_NAME": "front",
        "DMS_WEB_PORT_80": "80",
    }
