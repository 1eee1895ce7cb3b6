"""Allocations on several machines of one site learn where the others' public ports are: at their own machines."""

from typing import Any

import pytest
from django.utils import timezone

from deployments.bids.rules.request import RequestedEnsemble
from deployments.bids.services.bid_terms import resolve_public_hosts
from deployments.engine.advance import deployment_advance
from deployments.machines.loss import handle_node_heartbeat
from deployments.models import Allocation
from deployments.remote.services.bids import respond_to_bid_request
from deployments.remote.services.reports import respond_with_job_report
from node.models import Node
from node.outside import OUTSIDE
from tests.support.deployments import factories
from tests.support.deployments.factories import parse_or_refuse
from tests.support.deployments.fake_orchestrator import commit

pytestmark = [pytest.mark.ci, pytest.mark.django_db]


@pytest.fixture
def machines(monkeypatch: pytest.MonkeyPatch) -> list[Node]:
    """The host, which tells others no address of the site, and two further machines."""
    monkeypatch.setenv("DMS_ADVERTISE", "none")
    monkeypatch.setattr(OUTSIDE, "probe", None)
    made = [factories.make_node() for _ in range(3)]
    monkeypatch.setenv("DMS_NODE_ID", str(made[0].pk))
    for number, node in enumerate(made):
        handle_node_heartbeat(node, timezone.now(), starting=True)
        Node.objects.filter(pk=node.pk).update(hardware={"address": f"10.0.0.{number}"})
    return made


def tree(*places: Node) -> dict[str, Any]:
    web = {"type": "docker", "image": "web:1"}
    names = [f"web{number}" for number in range(len(places))]
    return {
        "allocations": {
            name: factories.make_allocation("service", executor="docker", execution=web) for name in names
        },
        "nodes": {
            f"n{name}": {
                "allocations": [name],
                "peer": node.peer_id,
                "ports": [{"public": 0, "private": 80, "allocation": name}],
            }
            for name, node in zip(names, places, strict=True)
        },
    }


def told(row: Allocation) -> dict[str, str]:
    listed = row.spec["execution"]["params"].get("environment") or []
    return dict(item.split("=", 1) for item in listed)


@pytest.mark.parametrize("places", [(0, 1), (1, 2)])
def test_allocations_on_machines_of_one_site_get_each_others_addresses(
    machines: list[Node], places: tuple[int, int]
) -> None:
    deployment = factories.submit_ensemble(
        machines[0], factories.make_owner(), tree(*(machines[number] for number in places))
    )
    deployment_advance(deployment.pk)
    rows = list(deployment.allocations.order_by("name"))
    assert [row.node for row in rows] == [machines[number] for number in places]
    expected = {}
    for row, number in zip(rows, places, strict=True):
        expected[f"DMS_{row.name.upper()}_HOST"] = f"10.0.0.{number}"
        expected[f"DMS_{row.name.upper()}_NAME"] = row.name
        expected[f"DMS_{row.name.upper()}_PORT_80"] = str(row.ports[0]["public"])
    assert [told(row) for row in rows] == [expected, expected]


def test_host_machine_uses_the_published_address_of_the_site(
    machines: list[Node], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("DMS_ADVERTISE", "https://dms.example.org")
    deployment = factories.submit_ensemble(machines[0], factories.make_owner(), tree(*machines[:2]))
    deployment_advance(deployment.pk)
    found = told(deployment.allocations.get(name="web0"))
    assert (found["DMS_WEB0_HOST"], found["DMS_WEB1_HOST"]) == ("dms.example.org", "10.0.0.1")


def test_report_gives_the_host_address_of_each_instance(machines: list[Node]) -> None:
    other, now = factories.make_owner("orchestrator"), timezone.now()
    ensemble, _ = parse_or_refuse(tree(*machines[1:]))
    respond_to_bid_request(other, RequestedEnsemble.from_ensemble(ensemble).document("ab" * 32, 1), now)
    peers = {name: spec.peer for name, spec in ensemble.nodes.items()}
    job = commit(other, machines[0], tree(*machines[1:]), nodes=peers)
    reports = respond_with_job_report(job.pk, now).parse_instance_reports()
    assert {report.name: report.host for report in reports} == {"web0": "10.0.0.1", "web1": "10.0.0.2"}


@pytest.mark.parametrize(
    ("advertised", "measured", "expected"),
    [
        ("https://lab.example.org", "192.168.1.20", "lab.example.org"),
        ("http://127.0.0.1:8765", "192.168.1.20", "192.168.1.20"),
        ("http://localhost:8765", "192.168.1.20", "192.168.1.20"),
        ("http://127.0.0.1:8765", "", "127.0.0.1"),
    ],
)
def test_only_a_machine_without_another_address_publishes_ports_at_loopback(
    monkeypatch: pytest.MonkeyPatch, advertised: str, measured: str, expected: str
) -> None:
    monkeypatch.setenv("DMS_ADVERTISE", advertised)
    node = factories.make_node()
    node.hardware["address"] = measured
    assert resolve_public_hosts([node], node) == {node.pk: expected}
