"""The public ports of a guest are closed to the lender's network, unless the lender allows them."""

import pytest

from capabilities.models import Identity
from deployments.ensemble.parts import build_address_variables
from deployments.models import Allocation
from deployments.remote.rules import RemoteInstanceReport
from deployments.rules.ports import PortBinding, close_ports
from node.models import Allowance, Node
from tests.support.deployments.fake_orchestrator import FakeOrchestrator
from tests.support.deployments.guest_jobs import (
    create_guest,
    list_decline_reasons,
    make_container_ensemble,
    run_job,
)
from workers.runner.request import build_work_order
from workers.runner.start_actions import update_guest_ports

pytestmark = [pytest.mark.ci, pytest.mark.django_db]


def run_web(guest: Identity, public: int | str = 20080) -> Allocation:
    return run_job(guest, make_container_ensemble({"public": public, "private": 80}))


@pytest.mark.parametrize("public", [20080, 0, "0.0.0.0:20080", "[::]:20080", "192.168.1.5:20080"])
def test_port_of_a_guest_listens_only_on_loopback(node: Node, guest_kind: str, public: int | str) -> None:
    (port,) = build_work_order(run_web(create_guest(guest_kind), public), make_folders=False).ports
    assert port.address == "127.0.0.1"


@pytest.mark.parametrize("is_allowed", [False, True])
def test_site_of_a_guest_learns_whether_its_ports_are_closed(
    node: Node, other: Identity, is_allowed: bool
) -> None:
    if is_allowed:
        Allowance.objects.create(node=node, allowance="public_ports")
    site = FakeOrchestrator(other, node, make_container_ensemble({"public": 20080, "private": 80}))
    site.run("web")
    assert RemoteInstanceReport.parse(site.report()["web", 1].document()).ports_closed is not is_allowed


def test_guest_gets_no_port_from_the_range_of_the_own_people(node: Node, guest_kind: str) -> None:
    tree = make_container_ensemble({"public": 8080, "private": 80})
    assert [reason["check"] for reason in list_decline_reasons(create_guest(guest_kind), tree)] == ["ports"]


def test_each_start_follows_the_allowance(node: Node, guest_kind: str) -> None:
    allowance = Allowance.objects.create(node=node, allowance="public_ports")
    row = run_web(create_guest(guest_kind))
    assert row.bindings == (PortBinding(20080, 80),)
    allowance.delete()
    update_guest_ports(row)
    assert Allocation.objects.get().bindings == (PortBinding(20080, 80, address="127.0.0.1"),)
    assert "machines allow public_ports" in Allocation.objects.get().timeline_lines
    Allowance.objects.create(node=node, allowance="public_ports")
    update_guest_ports(row)
    assert Allocation.objects.get().bindings == (PortBinding(20080, 80),)


def test_variables_of_a_closed_port_lead_through_the_private_network() -> None:
    ports = close_ports([{"public": 20080, "private": 80, "protocol": "tcp"}])
    assert build_address_variables({"web": ports}, {"web": "192.0.2.1"}, {"web": "front"}) == {
        "DMS_WEB_HOST": "front",
        "DMS_WEB_NAME": "front",
        "DMS_WEB_PORT_80": "80",
    }
