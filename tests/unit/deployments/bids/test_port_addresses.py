"""A port listens on the address that the file names, and no release opens it to everybody instead."""

import json
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from capabilities.models import Identity
from deployments.bids.rules.request import RequestedEnsemble
from deployments.bids.services.bidding import offers
from deployments.compose.translation import translate_compose
from deployments.engine.advance import deployment_advance
from deployments.ensemble.document import deserialize_ensemble, serialize_ensemble
from deployments.ensemble.manifest import build_allocation_manifest
from deployments.ensemble.parse import parse_ensemble, parse_ensemble_document
from deployments.ensemble.parts import build_address_variables
from deployments.ensemble.workload.model import Workload
from deployments.rules.ports import PortBinding
from node.machines.rules.binding import format_port_binding, parse_port_binding
from node.models import PortReservation, Reservation
from tests.support.deployments import factories
from tests.support.deployments.guest_jobs import create_guest
from workers.docker.rules.container import HostSettings, build_container_document
from workers.executors.order import ExecutionRequest

DOCKER = {"type": "docker", "image": "alpine:3"}


def of(*ports: dict[str, Any]) -> dict[str, Any]:
    tree = factories.make_ensemble(
        {"db": factories.make_allocation("service", executor="docker", execution=DOCKER)}
    )
    tree["nodes"]["here"]["ports"] = [{"private": 5432, "allocation": "db"} | port for port in ports]
    return tree


def compose(port: str) -> tuple[list[Any], list[str]]:
    done = translate_compose(f"services: {{db: {{image: a, ports: [{json.dumps(port)}]}}}}")
    assert done.ensemble is not None, done.errors
    (node,) = done.ensemble.nodes.values()
    return [(port.address, port.public) for port in node.ports], [one.message for one in done.not_carried]


@pytest.mark.parametrize(
    ("port", "expected"),
    [
        ("127.0.0.1:5432:5432", ("127.0.0.1", 5432)),
        ("[::1]:5432:5432", ("::1", 5432)),
        ("127.0.0.1::5432", ("127.0.0.1", 0)),
        ("192.0.2.7:20432:5432", ("192.0.2.7", 20432)),
        ("0.0.0.0:20432:5432", ("", 20432)),
        ("20432:5432", ("", 20432)),
    ],
)
def test_a_compose_port_listens_where_the_file_says(port: str, expected: tuple[str, int]) -> None:
    assert compose(port) == ([expected], [])


def test_port_with_an_invalid_address_is_refused() -> None:
    (error,) = translate_compose("services: {db: {image: a, ports: ['inside:5432:5432']}}").errors
    assert error.message == "'inside' is no address"


@given(st.ip_addresses().filter(lambda found: not found.is_unspecified), st.integers(0, 65_535))
def test_port_binding_survives_formatting_and_parsing(address: Any, port: int) -> None:
    assert parse_port_binding(str(format_port_binding(str(address), port))) == (str(address), port)


@pytest.mark.parametrize("public", ["127.0.0.1", "localhost:20432", "::1:20432", "127.0.0.1:99999", "1:2:3"])
def test_invalid_port_address_is_a_validation_error(public: str) -> None:
    parsed = parse_ensemble(json.dumps(of({"public": public})))
    assert [problem.path for problem in parsed.errors] == ["nodes.here.ports[0].public"]


def test_port_address_reaches_the_document_manifest_and_engine() -> None:
    ensemble = parse_ensemble(json.dumps(of({"public": "127.0.0.1:5432"}))).require_ensemble()
    assert deserialize_ensemble(serialize_ensemble(ensemble)) == ensemble
    assert parse_ensemble_document(serialize_ensemble(ensemble)).require_ensemble() == ensemble
    # Release 0.1 takes numbers alone here: it refuses the ensemble, where it would pass over a further member.
    assert ensemble.nodes["here"].document()["ports"][0]["public"] == "127.0.0.1:5432"
    port = {"public": 5432, "private": 5432, "protocol": "tcp", "address": "127.0.0.1"}
    shown = build_allocation_manifest(
        id="a", type="service", node_id="n", handle={}, dns_name="db", status="running", ports=[port]
    )
    assert shown["ports"] == {"127.0.0.1:5432": 5432}
    assert build_address_variables({"db": [port]}, {"db": "192.0.2.1"}, {"db": "db"}) == {}
    request = ExecutionRequest(
        execution_id="e",
        allocation_id="a",
        deployment_id="d",
        attempt=1,
        node_did="did:key:n",
        owner_did="did:key:o",
        type="service",
        workload=Workload.from_params(DOCKER),
        cpu_centicores=1,
        ram_bytes=1,
        disk_bytes=1,
        work_dir=Path("/nowhere"),
        ports=(PortBinding(5432, 5432, "tcp", "127.0.0.1"), PortBinding(20000, 80)),
    )
    there = HostSettings(network="n", bind_address="0.0.0.0", pids_max=1, log_max_bytes=1, host_config={})
    assert build_container_document(request, there)["HostConfig"]["PortBindings"] == {
        "5432/tcp": [{"HostIp": "127.0.0.1", "HostPort": "5432"}],
        "80/tcp": [{"HostIp": "0.0.0.0", "HostPort": "20000"}],
    }


@pytest.mark.django_db
def test_local_users_may_bind_ports_that_guests_may_not(guest_kind) -> None:
    node, owner, guest = factories.make_node(), factories.make_owner(), create_guest(guest_kind)
    tree = of({"public": "127.0.0.1:5432"})  # within the range for the own site
    asked = RequestedEnsemble.from_ensemble(parse_ensemble(json.dumps(tree)).require_ensemble())
    assert offers(node, asked, None, owner=owner)["here"] == []
    document = asked.document("e" * 8, 0)
    (reason,) = offers(node, RequestedEnsemble.parse(document), None, owner=guest)["here"]
    assert "outside allowed range" in reason["message"]
    # An earlier release would open the port to all: it reads this list, and no owner allows what is on it.
    assert document["Request"][0]["V1"]["Allowances"] == ["port_address"]
    deployment = factories.submit_ensemble(node, owner, tree)
    deployment_advance(deployment.pk)
    assert deployment.allocations.get().ports == [
        {"public": 5432, "private": 5432, "protocol": "tcp", "address": "127.0.0.1"}
    ]
    open_to_all = RequestedEnsemble.from_ensemble(
        parse_ensemble(json.dumps(of({"public": 5433}))).require_ensemble()
    )
    assert offers(node, open_to_all, None, owner=owner)["here"] == []
    theirs = RequestedEnsemble.parse(open_to_all.document("e" * 8, 0))
    assert "outside allowed range" in offers(node, theirs, None, owner=guest)["here"][0]["message"]


@pytest.mark.django_db
def test_same_port_number_serves_tcp_and_udp() -> None:
    node, owner = factories.make_node(), factories.make_owner()
    tree = of({"public": 20053}, {"public": 20053, "protocol": "udp"}, {"public": 0, "private": 80})
    deployment = factories.submit_ensemble(node, owner, tree)
    deployment_advance(deployment.pk)
    ports = deployment.allocations.get().ports
    assert [(port["public"], port["protocol"]) for port in ports[:2]] == [(20053, "tcp"), (20053, "udp")]
    assert ports[2]["public"] != 20053
    assert PortReservation.objects.count() == 2


@pytest.mark.django_db
def test_two_allocations_share_a_number_for_tcp_and_udp() -> None:
    node, owner = factories.make_node(), factories.make_owner()
    tree = factories.make_ensemble(
        {
            name: factories.make_allocation("service", executor="docker", execution=DOCKER)
            for name in ("dns", "web")
        }
    )
    tree["nodes"]["here"]["ports"] = [
        {"public": 20053, "private": 53, "allocation": "dns", "protocol": "udp"},
        {"public": 20053, "private": 80, "allocation": "web"},
        {"public": 0, "private": 81, "allocation": "web"},
    ]
    deployment = factories.submit_ensemble(node, owner, tree)
    deployment_advance(deployment.pk)
    ports = {row.name: [port["public"] for port in row.ports] for row in deployment.allocations.all()}
    assert ports["dns"] == [20053] == ports["web"][:1]


@pytest.mark.django_db
def test_a_new_deployment_of_the_same_name_keeps_its_free_port() -> None:
    node, owner = factories.make_node(), factories.make_owner()

    def given(owner: Identity, name: str) -> int:
        deployment = factories.submit_ensemble(node, owner, of({"public": 0}) | {"metadata": {"name": name}})
        deployment_advance(deployment.pk)
        public: int = deployment.allocations.get().ports[0]["public"]
        return public

    first = given(owner, "shop")
    second = given(owner, "shop")  # the first one still has its port
    PortReservation.objects.all().delete()
    Reservation.objects.all().delete()
    assert given(owner, "shop") == first != second
    assert len({first, given(owner, "blog"), given(factories.make_owner("bob"), "shop")}) == 3


@pytest.mark.django_db
def test_the_owner_may_offer_low_ports() -> None:
    node, owner = factories.make_node(), factories.make_owner()
    parsed = parse_ensemble(json.dumps(of({"public": 80})))
    assert "whose owner offers it" in parsed.warnings[0].message
    asked = RequestedEnsemble.from_ensemble(parsed.require_ensemble())
    assert (
        "outside allowed range [1024-65535]" in offers(node, asked, None, owner=owner)["here"][0]["message"]
    )
    node.preferences = {"ports_own_site": "80-65535"}
    assert offers(node, asked, None, owner=owner)["here"] == []
