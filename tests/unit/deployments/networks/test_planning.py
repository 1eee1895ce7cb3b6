"""The rules for the next plan, with machines that come, go and lie."""

from datetime import UTC, datetime, timedelta
from ipaddress import IPv4Address, IPv4Network
from random import Random

import pytest

from deployments.ensemble.workload.networks import Network
from deployments.networks.rules.checks import find_network_plan_error
from deployments.networks.rules.parties import NetworkParty, PlannerState, SegmentNeed
from deployments.networks.rules.planning import (
    DesiredNetwork,
    compute_network_plan,
    list_member_problems,
)
from deployments.networks.rules.segments import collect_party_networks, list_share_addresses
from deployments.networks.rules.wire import Endpoint, Holding, Name, NetworkPlan, Report
from tests.support.deployments.fake_routers import FakeRouters, derive_endpoint, derive_key

pytestmark = pytest.mark.ci

NOW = datetime(2030, 1, 1, tzinfo=UTC)
POOL = IPv4Network("10.216.0.0/13")


def party(key: str, *names: str, **more: object) -> NetworkParty:
    return NetworkParty(
        id=key, name=key, needs={"": SegmentNeed(instances=len(names), names=frozenset(names))}, **more
    )


def first_plan(*parties: NetworkParty, **more: object) -> NetworkPlan:
    return compute_network_plan(
        DesiredNetwork(parties=parties, pool=POOL, **more), {}, None, PlannerState(), NOW, Random(1)
    )[0]


def owners(plan: NetworkPlan) -> dict[IPv4Address, str]:
    return {
        address: one.id
        for one in plan.members
        for share in one.shares
        for address in list_share_addresses(share)
    }


@pytest.mark.parametrize("seed", range(12))
def test_every_plan_is_valid_stable_and_assigns_no_address_in_use(seed: int) -> None:
    random, machines, names = Random(seed), FakeRouters(), "abcdefgh"
    plan, memory, reports, now = None, PlannerState(), {}, NOW
    places = {name: random.choice("XYZ") for name in names}
    for _ in range(25):
        places[random.choice(names)] = random.choice("VWXYZ")
        machines.cut ^= {frozenset(random.sample("VWXYZ", 2))}
        machines.addresses = {at: one for at, one in machines.addresses.items() if places[at[1]] == at[0]}
        running = {key: [name for name in names if places[name] == key] for key in {*places.values()}}
        wish = DesiredNetwork(
            parties=[party(key, *listed, begun=key in reports) for key, listed in running.items()],
            pool=POOL,
            names={("", name) for name in names},
        )
        for _ in range(3):
            before, now = plan, now + timedelta(seconds=4)
            plan, memory = compute_network_plan(wish, reports, before, memory, now, random)
            assert find_network_plan_error(plan, collect_party_networks(wish.parties)) == ""
            assert compute_network_plan(wish, reports, plan, memory, now, random)[0] == plan
            assert before is None or before.segments == plan.segments
            owned = owners(plan)
            assert all(owned[address] == key for (key, _), address in machines.addresses.items())
            assert all(one.old not in owned and one.new in owned for one in plan.forwards)
            reports = {key: machines.report(plan, key, running[key]) for key in sorted(running)}
        assert {(one.name, owned[one.address]) for one in plan.names} == {*places.items()}


def test_a_machine_that_claims_every_address_leaves_enough_for_later_ones() -> None:
    plan = first_plan(party("liar", "a"))
    (segment,) = plan.segments
    reports = {
        "liar": Report(member="liar", holdings=(Holding(segment=segment, addresses=tuple(segment.subnet)),))
    }
    wish = DesiredNetwork(parties=[party("liar", "a", begun=True)], pool=POOL)
    for _ in range(3):
        plan = compute_network_plan(wish, reports, plan, PlannerState(), NOW, Random(1))[0]
    assert len(owners(plan)) <= 16 and segment.subnet[1] not in owners(plan)


def test_public_subnet_reported_by_a_machine_is_not_adopted() -> None:
    held = {"segment": {"subnet": "8.8.8.0/22"}, "addresses": ["8.8.8.8"]}
    reports = {"A": Report(member="A", holdings=[held])}
    wish = DesiredNetwork(parties=[party("A", "a", begun=True), party("B", "b")], pool=POOL)
    assert (
        compute_network_plan(wish, reports, None, PlannerState(), NOW, Random(1))[0]
        .segments[0]
        .subnet.subnet_of(POOL)
    )


def test_a_named_network_keeps_its_subnet_its_gateway_and_its_fixed_addresses() -> None:
    network = Network("back", subnet="172.28.0.0/28", gateway="172.28.0.14")
    fixed, unplaced = IPv4Address("172.28.0.13"), IPv4Address("172.28.0.12")
    plan = first_plan(
        NetworkParty(id="A", needs={"": SegmentNeed(), network.key: SegmentNeed(network, 1)}),
        NetworkParty(
            id="B", needs={"": SegmentNeed(), network.key: SegmentNeed(network, 1, fixed=frozenset([fixed]))}
        ),
        party("C", "c"),
        fixed={fixed, unplaced},
    )
    owned = {address: key for address, key in owners(plan).items() if address in IPv4Network(network.subnet)}
    assert owned[fixed] == "B" and set(owned.values()) == {"A", "B"}
    assert owned.keys().isdisjoint({unplaced, IPv4Address(network.gateway)})
    assert find_network_plan_error(plan, {network.key: network}) == ""


def test_full_subnet_is_reported_as_a_problem_for_machines_without_an_address() -> None:
    network = Network("tiny", subnet="172.28.0.0/30")
    parties = [NetworkParty(id=key, name=key, needs={network.key: SegmentNeed(network, 1)}) for key in "AB"]
    assert list_member_problems(parties, {}, first_plan(*parties)).keys() == {"A", "B"}


def test_large_address_share_leaves_room_and_too_many_replicas_are_reported() -> None:
    def copies(key: str, count: int) -> NetworkParty:
        return party(key, *(f"{key}{number}" for number in range(count)))

    plan = first_plan(copies("A", 200))
    for count, troubled in ((250, set()), (300, {"B"})):
        wish = DesiredNetwork(parties=[copies("A", 200), copies("B", count)], pool=POOL)
        later = compute_network_plan(wish, {}, plan, PlannerState(), NOW, Random(1))[0]
        assert list_member_problems(wish.parties, {}, later).keys() == troubled


def test_a_client_has_one_address_and_keeps_it() -> None:
    client = party("client:1", public_key=derive_key("laptop"), via="A")
    plan = first_plan(party("A", "a"), client)
    wish = DesiredNetwork(parties=[party("0", "z"), party("A", "a", "b", "c", "d"), client], pool=POOL)
    later = compute_network_plan(wish, {}, plan, PlannerState(), NOW, Random(2))[0]
    assert later.find_member("client:1") == plan.find_member("client:1")
    assert list(owners(later).values()).count("client:1") == 1


def test_endpoints_list_self_reported_ones_before_observed_ones() -> None:
    wish, machines = DesiredNetwork(parties=[party("A", "a"), party("B", "b")], pool=POOL), FakeRouters()
    machines.odd["A"] = {"endpoints": (Endpoint(host="127.0.0.1", port=53), derive_endpoint("A"))}
    plan = first_plan(*wish.parties)
    for _ in range(2):
        plan = compute_network_plan(
            wish, {key: machines.report(plan, key) for key in "AB"}, plan, PlannerState(), NOW, Random(1)
        )[0]
    assert plan.find_member("A").endpoints == (derive_endpoint("A"), derive_endpoint("A", 50_000))


def test_replicas_on_two_machines_share_their_dns_name() -> None:
    wish = DesiredNetwork(parties=[party("A", "web"), party("B", "web")], pool=POOL)
    plan = first_plan(*wish.parties)
    reports = {key: FakeRouters().report(plan, key, ["web"]) for key in "AB"}
    names = compute_network_plan(wish, reports, plan, PlannerState(), NOW, Random(1))[0].names
    assert set(names) == {Name(name="web", address=one.names[0].address) for one in reports.values()}
    assert len(names) == 2
