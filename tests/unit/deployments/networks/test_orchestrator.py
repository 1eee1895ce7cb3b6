"""The engine gives a deployment on several machines one network, and keeps it in step with the instances."""

from datetime import timedelta
from ipaddress import IPv4Address, IPv4Network
from typing import Any

import pytest
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from deployments.engine.advance import deployment_advance, list_advanceable_deployments
from deployments.engine.desired_state import start_ended_deployment
from deployments.machines.loss import handle_node_heartbeat
from deployments.manifest import build_deployment_manifest
from deployments.models import Allocation, Deployment, Router, Subnet
from deployments.networks.rules.planning import WAITS_MAX
from deployments.networks.rules.segments import list_share_addresses
from deployments.networks.rules.wire import Holding, Name, NetworkPlan, Report, Segment
from deployments.networks.services import describe_link_wait, record_router_report
from deployments.rules import states
from deployments.selectors import list_placement_warnings
from deployments.services.stop import request_deployment_stop
from deployments.statements.requests import StopRequested
from deployments.submission.services import list_submission_warnings
from deployments.submission.submitted_file import parse_submitted_file
from node.models import Node
from node.outside import OUTSIDE
from tests.support.deployments import factories
from tests.support.deployments.fake_routers import FakeRouters, enable_engine, make_spread_ensemble
from tests.support.deployments.lost_nodes import mark_lost, mark_lost_long_ago
from tests.support.deployments.updates import change_ensemble

pytestmark = [pytest.mark.ci, pytest.mark.django_db]
Nodes = tuple[Node, Node, Node]


@pytest.fixture
def nodes(monkeypatch: pytest.MonkeyPatch) -> Nodes:
    """The host and two further machines, each with an engine of its own."""
    monkeypatch.setattr(OUTSIDE, "probe", None)
    host, left, right = (enable_engine(factories.make_node()) for _ in range(3))
    monkeypatch.setenv("DMS_NODE_ID", str(host.pk))
    for node in (left, right):
        handle_node_heartbeat(node, timezone.now(), starting=True)
    return host, left, right


@pytest.fixture
def machines() -> FakeRouters:
    return FakeRouters()


def submitted(nodes: Nodes, **root: Any) -> Deployment:
    tree = make_spread_ensemble({"web": nodes[1].peer_id, "db": nodes[2].peer_id}, **root)
    return factories.submit_ensemble(nodes[0], factories.make_owner(), tree)


def plan() -> NetworkPlan:
    return Subnet.objects.get().parsed_plan


def address_of(name: str) -> IPv4Address:
    (address,) = (one.address for one in plan().names if one.name == name)
    return address


def timeline(deployment: Deployment) -> str:
    return "\n".join(deployment.events.values_list("text", flat=True))


def outages_last(seconds: float) -> None:
    row = Subnet.objects.get()
    for one in row.memory["outages"]:
        one["since"] = (timezone.now() - timedelta(seconds=seconds)).isoformat()
    row.save()


def test_nothing_starts_before_the_links_are_up(nodes: Nodes, machines: FakeRouters) -> None:
    deployment = submitted(nodes)
    machines.cut.add(frozenset(one.peer_id for one in nodes[1:]))
    deployment = machines.settle(deployment)
    assert deployment.status == states.COMMITTING
    assert (
        deployment.reason.startswith("waiting for the private network: ")
        and "has no way to" in deployment.reason
    )
    assert not Allocation.objects.exclude(execution_id="").exists()
    machines.cut.clear()
    deployment = machines.settle(deployment)
    assert (deployment.status, list_placement_warnings(deployment)) == (states.RUNNING, [])
    assert {one.name for one in plan().names} == {"web", "db"}
    assert [row.parsed_plan for row in Router.objects.all()] == [plan()] * 2
    assert list_advanceable_deployments(nodes[0], timezone.now()) == []


def test_waiting_for_routers_times_out_with_a_timeline_event(nodes: Nodes) -> None:
    deployment = submitted(nodes)
    assert deployment_advance(deployment.pk) == states.COMMITTING
    assert list_advanceable_deployments(nodes[0], timezone.now()) == [deployment.pk]
    wait = timedelta(seconds=NUMBERS.subnet_wait_s)
    Allocation.objects.update(created_at=timezone.now() - wait)
    assert deployment_advance(deployment.pk) == states.COMMITTING, "the plan has only just changed"
    Allocation.objects.update(created_at=timezone.now() - WAITS_MAX * wait)
    assert deployment_advance(deployment.pk) == states.PROVISIONING
    assert Deployment.objects.get().reason == ""
    assert timeline(deployment).count("starting without the whole private network: the router on box") == 1


def test_a_deployment_on_one_machine_has_no_router(nodes: Nodes, machines: FakeRouters) -> None:
    tree = make_spread_ensemble({"web": nodes[1].peer_id, "db": nodes[1].peer_id})
    deployment = machines.settle(factories.submit_ensemble(nodes[0], factories.make_owner(), tree))
    assert (deployment.status, deployment.has_subnet, Router.objects.count()) == (states.RUNNING, False, 0)


@pytest.mark.parametrize("engine", ["", "the same"])
def test_machines_that_cannot_route_start_at_once_with_the_warning(nodes: Nodes, engine: str) -> None:
    Node.objects.update(router_engine=engine)
    deployment = submitted(nodes)
    assert deployment_advance(deployment.pk) == states.PROVISIONING
    deployment.refresh_from_db()
    assert "names do not reach across" in list_placement_warnings(deployment)[0].message
    assert not Router.objects.exists() and not Subnet.objects.exists()


@pytest.mark.parametrize(("engine", "warnings"), [("its own", 0), ("", 1)])
def test_a_submission_warns_only_if_a_machine_cannot_route(nodes: Nodes, engine: str, warnings: int) -> None:
    Node.objects.filter(pk=nodes[2].pk).update(router_engine=engine)
    tree, owner = (
        make_spread_ensemble({"web": nodes[1].peer_id, "db": nodes[2].peer_id}),
        factories.make_owner(),
    )
    assert len(list_submission_warnings(owner, parse_submitted_file(tree))) == warnings


def test_a_third_machine_that_cannot_route_leaves_the_others_connected(
    nodes: Nodes, machines: FakeRouters
) -> None:
    Node.objects.filter(pk=nodes[0].pk).update(router_engine="")
    tree = make_spread_ensemble(dict(zip(("old", "web", "db"), (one.peer_id for one in nodes), strict=True)))
    deployment = machines.settle(factories.submit_ensemble(nodes[0], factories.make_owner(), tree))
    assert {one.name for one in plan().names} == {"web", "db"}
    assert f"{nodes[0].name} lacks the programs" in list_placement_warnings(deployment)[0].message


def test_subnet_that_one_machine_cannot_use_is_replaced(nodes: Nodes, machines: FakeRouters) -> None:
    deployment = submitted(nodes)
    deployment_advance(deployment.pk)
    first = machines.routes[nodes[2].peer_id] = plan().segments[0].subnet
    deployment = machines.settle(deployment)
    assert plan().segments[0].subnet != first
    assert (deployment.status, list_placement_warnings(deployment)) == (states.RUNNING, [])


@pytest.mark.parametrize("fault", ["routes", "problem"])
def test_machine_that_reports_it_cannot_join_is_not_waited_for(
    nodes: Nodes, machines: FakeRouters, fault: str
) -> None:
    if fault == "routes":
        machines.routes[nodes[2].peer_id] = IPv4Network("10.0.0.0/8")
    else:
        machines.odd[nodes[2].peer_id] = {"problem": "it has no /dev/net/tun", "public_key": None}
    deployment = machines.settle(submitted(nodes))
    assert deployment.status == states.RUNNING
    reason = "cannot have the subnet" if fault == "routes" else "no /dev/net/tun"
    assert reason in list_placement_warnings(deployment)[0].message and reason in timeline(deployment)


def test_spreading_later_keeps_the_subnet_and_the_addresses(nodes: Nodes, machines: FakeRouters) -> None:
    first = nodes[1]
    deployment = machines.settle(
        factories.submit_ensemble(
            nodes[0], factories.make_owner(), make_spread_ensemble({"web": first.peer_id})
        )
    )
    change_ensemble(deployment, make_spread_ensemble({"web": first.peer_id, "db": nodes[2].peer_id}))
    deployment_advance(deployment.pk)
    assert plan().segments == ()
    segment, address = Segment(subnet=IPv4Network("10.219.4.0/22")), IPv4Address("10.219.6.1")
    held = (Holding(segment=segment, addresses=(address,)),)
    record_router_report(deployment.pk, first.pk, Report(member=first.peer_id, generation=1, holdings=held))
    machines.addresses[first.peer_id, "web"] = address
    deployment_advance(deployment.pk)
    assert machines.settle(deployment).status == states.RUNNING
    assert (plan().segments, address_of("web")) == ((segment,), address)
    assert deployment.instances.filter(name="web").count() == 1


@pytest.mark.parametrize("target", [0, 1], ids=["to a third machine", "to the other one"])
def test_dns_name_follows_a_moved_allocation_and_the_old_address_is_forwarded(
    nodes: Nodes, machines: FakeRouters, target: int
) -> None:
    deployment = machines.settle(submitted(nodes))
    old, web = address_of("db"), address_of("web")
    change_ensemble(deployment, make_spread_ensemble({"web": nodes[1].peer_id, "db": nodes[target].peer_id}))
    assert machines.settle(deployment).status == states.RUNNING
    assert address_of("db") in list_share_addresses(plan().find_member(nodes[target].peer_id).shares[0])
    assert [(one.old, one.new) for one in plan().forwards] == [(old, address_of("db"))]
    assert address_of("web") == web
    assert {row.node for row in Router.objects.all()} == {nodes[1], nodes[target]}


def test_router_is_removed_when_only_one_machine_remains(nodes: Nodes, machines: FakeRouters) -> None:
    deployment = machines.settle(submitted(nodes))
    change_ensemble(deployment, make_spread_ensemble({"web": nodes[1].peer_id}))
    deployment = machines.settle(deployment)
    assert (deployment.has_subnet, Router.objects.count(), Subnet.objects.count()) == (False, 0, 0)


def test_keys_are_deleted_at_the_end_and_a_restart_keeps_the_addresses(
    nodes: Nodes, machines: FakeRouters
) -> None:
    deployment = machines.settle(submitted(nodes))
    before = plan()
    request_deployment_stop(deployment, StopRequested("alice"))
    assert machines.settle(deployment).status == states.COMPLETED
    assert (Router.objects.count(), Subnet.objects.get().reports) == (0, {})
    assert [(one.public_key, one.endpoints) for one in plan().members] == [(None, ())] * 2
    start_ended_deployment(deployment.pk, actor="", name="alice", now=timezone.now())
    assert Router.objects.count() == 2
    assert machines.settle(deployment).status == states.RUNNING
    assert (plan().segments, plan().members, plan().names) == (before.segments, before.members, before.names)


@pytest.mark.parametrize("relief", ["links", "the orchestrator's patience", "the node's patience"])
def test_restarted_allocation_waits_a_limited_time_for_the_private_network(
    nodes: Nodes, machines: FakeRouters, relief: str
) -> None:
    def waiting() -> set[str]:
        return {describe_link_wait(row, timezone.now()) for row in Allocation.objects.all()}

    deployment = machines.settle(submitted(nodes))
    assert waiting() == {""}
    request_deployment_stop(deployment, StopRequested("alice"))
    start_ended_deployment(machines.settle(deployment).pk, actor="", name="alice", now=timezone.now())
    machines.cut.add(frozenset(one.peer_id for one in nodes[1:]))
    machines.settle(deployment, start=False)
    assert waiting() == {"the private network is up"}
    long_ago = timezone.now() - timedelta(seconds=WAITS_MAX * NUMBERS.subnet_wait_s)
    if relief == "links":
        machines.cut.clear()
    elif relief == "the node's patience":
        Router.objects.update(changed_at=long_ago)
    else:
        memory = Subnet.objects.get().memory
        Subnet.objects.update(memory=memory | {"woken": dict.fromkeys(memory["woken"], long_ago.isoformat())})
    machines.settle(deployment, start=False)
    assert waiting() == {""}


def test_timeline_records_loss_and_recovery_of_a_link(nodes: Nodes, machines: FakeRouters) -> None:
    Node.objects.filter(pk=nodes[0].pk).update(router_engine="")
    deployment = machines.settle(submitted(nodes))
    machines.cut.add(frozenset(one.peer_id for one in nodes[1:]))
    machines.settle(deployment)
    assert "no way between" not in timeline(deployment)
    assert list_advanceable_deployments(nodes[0], timezone.now()) == [deployment.pk]
    outages_last(NUMBERS.subnet_down_s)
    machines.settle(machines.settle(deployment))
    assert timeline(deployment).count("no way between") == 1
    assert list_advanceable_deployments(nodes[0], timezone.now()) == []
    machines.cut.clear()
    assert list_placement_warnings(machines.settle(deployment)) == []
    assert timeline(deployment).count("reach each other again") == 1


def test_an_update_does_not_wait_for_a_link_that_has_long_been_down(
    nodes: Nodes, machines: FakeRouters
) -> None:
    Node.objects.filter(pk=nodes[0].pk).update(router_engine="")
    deployment = machines.settle(submitted(nodes))
    machines.cut.add(frozenset(one.peer_id for one in nodes[1:]))
    machines.settle(deployment)
    outages_last(2 * NUMBERS.subnet_wait_s)
    change_ensemble(
        deployment, make_spread_ensemble({"web": nodes[1].peer_id, "db": nodes[2].peer_id}, version=2)
    )
    assert machines.settle(deployment).status == states.RUNNING
    assert deployment.instances.count() == 4


def test_orchestrator_relays_between_machines_without_a_direct_link(
    nodes: Nodes, machines: FakeRouters
) -> None:
    machines.cut.add(frozenset(one.peer_id for one in nodes[1:]))
    deployment = machines.settle(submitted(nodes))
    assert plan().find_member(nodes[0].peer_id) is None
    outages_last(NUMBERS.subnet_direct_s)
    assert machines.settle(deployment).status == states.RUNNING
    assert [one.by for one in plan().relays] == [nodes[0].peer_id]
    assert not plan().find_member(nodes[0].peer_id).host
    machines.cut.clear()
    machines.settle(deployment)
    assert plan().relays == ()


def test_a_machine_cannot_take_the_name_or_the_address_of_another(
    nodes: Nodes, machines: FakeRouters
) -> None:
    deployment = machines.settle(submitted(nodes))
    before, web, db = plan(), address_of("web"), address_of("db")
    names = (Name(name="db", address=db), Name(name="web", address=db), Name(name="db", address=web))
    held = (Holding(segment=before.segments[0], addresses=(db, web)),)
    machines.odd[nodes[2].peer_id] = {"names": (*names, Name(name="pypi.org", address=db)), "holdings": held}
    machines.settle(deployment)
    assert plan() == before


def test_subnet_join_makes_the_orchestrator_a_member_beside_one_machine(
    nodes: Nodes, machines: FakeRouters
) -> None:
    tree = make_spread_ensemble({"web": nodes[1].peer_id}, subnet={"join": True})
    assert (
        machines.settle(factories.submit_ensemble(nodes[0], factories.make_owner(), tree)).status
        == states.RUNNING
    )
    assert {one.id: one.host for one in plan().members} == {nodes[0].peer_id: True, nodes[1].peer_id: False}


def test_subnet_join_needs_a_router_only_while_work_is_on_another_machine(
    nodes: Nodes, machines: FakeRouters
) -> None:
    here, join = {"web": nodes[0].peer_id}, {"join": True}
    deployment = machines.settle(
        factories.submit_ensemble(nodes[0], factories.make_owner(), make_spread_ensemble(here, subnet=join))
    )
    assert (deployment.status, Router.objects.count()) == (states.RUNNING, 0)
    change_ensemble(deployment, make_spread_ensemble(here | {"db": nodes[1].peer_id}, subnet=join))
    machines.settle(deployment)
    assert [one.id for one in plan().members if one.host] == [nodes[0].peer_id]
    change_ensemble(deployment, make_spread_ensemble(here, subnet=join))
    assert (machines.settle(deployment).status, Router.objects.count()) == (states.RUNNING, 0)


def test_the_manifest_has_the_subnet_and_the_peer_of_each_address(
    nodes: Nodes, machines: FakeRouters
) -> None:
    deployment = machines.settle(submitted(nodes))
    for name in ("web", "db"):
        Allocation.objects.filter(name=name).update(priv_addr=str(address_of(name)))
    said, subnet = build_deployment_manifest(deployment)["subnet"], plan().segments[0].subnet
    assert (said["cidr"], said["gateway_ip"], said["broadcast_ip"]) == tuple(
        map(str, (subnet, subnet[1], subnet[-1]))
    )
    db = said["index_routing_table"]["at-db.db"]
    assert (said["dns_records"]["db.internal"], said["routing_table"][db]) == (db, nodes[2].peer_id)
    assert said["used_ips"][db] and len(said["used_ips"]) == 4


@pytest.mark.parametrize("standbys", [0, 1])
def test_dns_name_moves_to_the_machine_that_replaces_a_lost_one(
    nodes: Nodes, machines: FakeRouters, standbys: int
) -> None:
    tree = make_spread_ensemble({"web": nodes[0].peer_id, "db": ""})
    tree["nodes"]["at-db"] = {"allocations": ["db"], "failure_recovery": "redeploy", "redundancy": standbys}
    tree["allocations"]["web"]["resources"]["cpu"] = {"cores": 2}  # nothing else has room beside it
    deployment = machines.settle(factories.submit_ensemble(nodes[0], factories.make_owner(), tree))
    lost, old = deployment.allocations.get(name="db").node, address_of("db")
    (other,) = {*nodes[1:]} - {lost}
    assert (plan().find_member(other.peer_id) is not None) == bool(standbys)
    machines.cut |= {frozenset((lost.peer_id, one.peer_id)) for one in nodes}
    mark_lost(lost)
    mark_lost_long_ago(lost)
    assert machines.settle(deployment).status == states.RUNNING
    assert address_of("db") in list_share_addresses(plan().find_member(other.peer_id).shares[0])
    assert [one.old for one in plan().forwards] == [old]
    assert {row.node for row in Router.objects.all()} == {nodes[0], other}
    assert "starting without" not in timeline(deployment)


def test_one_ensemble_node_with_a_standby_has_no_router(nodes: Nodes, machines: FakeRouters) -> None:
    tree = make_spread_ensemble({"db": ""})
    tree["nodes"]["at-db"] = {"allocations": ["db"], "redundancy": 1}
    deployment = machines.settle(factories.submit_ensemble(nodes[0], factories.make_owner(), tree))
    assert (deployment.instances.count(), Router.objects.count()) == (2, 0)


def test_a_fixed_address_moves_with_its_allocation(nodes: Nodes, machines: FakeRouters) -> None:
    def tree(place: Node) -> dict[str, Any]:
        made, network = (
            make_spread_ensemble({"web": nodes[1].peer_id, "db": place.peer_id}),
            {"name": "back", "subnet": "172.28.0.0/24"},
        )
        made["allocations"]["web"]["execution"]["in_networks"] = [network]
        made["allocations"]["db"]["execution"]["in_networks"] = [network | {"address": "172.28.0.254"}]
        return made

    def holders() -> list[str]:
        shares = ((one.id, share) for one in plan().members for share in one.shares)
        return [key for key, share in shares if IPv4Address("172.28.0.254") in list_share_addresses(share)]

    deployment = machines.settle(factories.submit_ensemble(nodes[0], factories.make_owner(), tree(nodes[2])))
    assert holders() == [nodes[2].peer_id]
    change_ensemble(deployment, tree(nodes[0]))
    machines.settle(deployment, start=False)
    assert holders() == [nodes[2].peer_id]
    assert machines.settle(deployment).status == states.RUNNING
    assert holders() == [nodes[0].peer_id]
