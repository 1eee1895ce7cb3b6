"""A plan becomes the settings of a router, and the router's status becomes links."""

import base64
import random
from dataclasses import replace
from ipaddress import IPv4Address as Address
from ipaddress import IPv4Network as Network

import pytest

from deployments.networks.rules.wire import (
    AddressForward,
    AddressShare,
    Endpoint,
    Link,
    Name,
    NetworkMember,
    NetworkPlan,
    Segment,
    Way,
)
from tests.support.plans import make_contradictory_plan
from workers.networks.router.routers import (
    PORTS_VARIABLE,
    RouterIdentity,
    RouterIdentityStore,
    read_router_port_range,
)
from workers.networks.rules import settings
from workers.networks.rules.layout import (
    UNROUTABLE,
    RouterAttachment,
    RouterHost,
    assign_stable_numbers,
    compute_router_layout,
    is_in_networks,
)

USUAL, BACK = Network("10.216.4.0/22"), Network("10.216.8.0/22")
OUTSIDE = RouterAttachment("outside", Network("172.18.0.0/16"), Address("172.18.0.1"))
PLACE = RouterHost(
    15_000,
    OUTSIDE,
    {"": RouterAttachment("usual", USUAL, USUAL[1]), "back": RouterAttachment("back", BACK, BACK[1])},
)


def key(number: int) -> str:
    return base64.b64encode(bytes([number]) * 32).decode()


def member(name: str, number: int, **members: object) -> NetworkMember:
    shares = tuple(
        AddressShare(
            segment=segment,
            ranges=(Network((subnet[512 + 32 * number], 27)),),
            router=subnet[513 + 32 * number],
        )
        for segment, subnet in (("", USUAL), ("back", BACK))
    )
    return NetworkMember(**{"id": name, "shares": shares, "public_key": key(100 + number), **members})


def plan(*others: NetworkMember, **members: object) -> NetworkPlan:
    segments = (Segment(subnet=USUAL), Segment(key="back", subnet=BACK))
    return NetworkPlan(generation=1, segments=segments, members=(member("me", 0), *others), **members)


def laid_out(planned: NetworkPlan):
    return compute_router_layout(planned, "me", key(100), PLACE)


@pytest.mark.parametrize("seed", range(100))
def test_no_plan_gives_a_peer_an_address_of_this_machine(seed):
    layout = laid_out(make_contradictory_plan(random.Random(seed), plan()))
    own = [
        OUTSIDE.subnet,
        Network(USUAL[1]),
        Network(BACK[1]),
        *(one for interface in layout.interfaces for one in interface.ranges),
    ]
    assert [
        one for peer in layout.peers for one in peer.ranges if any(map(one.overlaps, (*own, *UNROUTABLE)))
    ] == []
    assert [
        one
        for peer in layout.peers
        for one in peer.direct
        if is_in_networks(one.host, (USUAL, BACK, *UNROUTABLE))
    ] == []
    assert [one for one in layout.forwards if one.new in (USUAL[0], USUAL[1], USUAL[-1])] == []
    assert len({base64.b64decode(peer.key) for peer in layout.peers}) == len(layout.peers)


def test_a_member_without_a_key_is_no_peer_yet():
    assert [
        peer.member for peer in laid_out(plan(member("new", 1, public_key=None), member("old", 2))).peers
    ] == ["old"]


def test_members_without_a_common_segment_still_have_a_link():
    far = member("far", 1)
    planned = plan(far.model_copy(update={"shares": far.shares[1:]}))
    alone = planned.members[0].model_copy(update={"shares": planned.members[0].shares[:1]})
    (peer,) = laid_out(planned.model_copy(update={"members": (alone, planned.members[1])})).peers
    assert peer.ranges == (Network(far.shares[1].router),)


def test_a_client_of_another_router_is_reached_through_that_one():
    (peer,) = laid_out(plan(member("far", 1), member("client:1", 4, via="far"))).peers
    assert (peer.member, is_in_networks(USUAL[512 + 32 * 4], peer.ranges)) == ("far", True)


def test_new_connections_to_a_client_are_dropped_before_any_rule_accepts_them():
    ruleset = settings.render_router_ruleset(laid_out(plan(member("client:1", 4, via="me"))), ())
    forward = ruleset.partition("chain forward")[2]
    drop = "ip daddr { 10.216.6.128/27, 10.216.10.128/27 } ct state new,invalid,untracked drop"
    assert forward.index(drop) < forward.index(f"ip daddr {USUAL} accept")


def test_old_address_forwards_to_the_newest_unless_it_is_in_use_again():
    first, second, third, used = (USUAL[600 + number] for number in range(4))
    steps = tuple(
        AddressForward(old=old, new=new) for old, new in ((first, second), (second, third), (used, third))
    )
    layout = laid_out(plan(forwards=steps, names=(Name(name="web", address=used),)))
    assert layout.forwards == (AddressForward(old=first, new=third), AddressForward(old=second, new=third))


def test_stable_numbers_are_unique_even_when_the_range_is_full():
    assert sorted(assign_stable_numbers(map(str, range(50)), range(10, 60)).values()) == list(range(10, 60))


def test_name_in_two_networks_of_a_client_resolves_to_the_first():
    known = [Name(name="API", address=USUAL[520]), Name(segment="back", name="api", address=BACK[520])]
    both, usual, back = settings.build_dns_views(laid_out(plan()), {USUAL[521]: frozenset({"", "back"})})
    assert (
        settings.render_hosts_file(both, known)
        == settings.render_hosts_file(usual, known)
        == "10.216.6.8 api\n10.216.6.8 api.internal\n"
    )
    assert settings.render_hosts_file(back, known) == "10.216.10.8 api\n10.216.10.8 api.internal\n"


def find_dns_view(address, segments_by_asker, *others):
    """Return the view that serves an address in `back`. Both of the router's segments are internal."""
    place = replace(PLACE, internal_segments=frozenset({"", "back"}))
    layout = compute_router_layout(plan(*others), "me", key(100), place)
    *views, back = settings.build_dns_views(layout, segments_by_asker)
    return next((view for view in views if address in view.askers), back)


@pytest.mark.parametrize(
    ("segments", "internal"), [({"back"}, True), ({"", "back"}, True), ({"back", "not-in-the-plan"}, False)]
)
def test_a_container_resolves_internet_names_unless_all_its_networks_are_internal(segments, internal):
    view = find_dns_view(BACK[520], {BACK[520]: frozenset(segments)})
    assert view.scope.internal is internal
    assert (view.port in settings.PORTS) is not internal


def test_a_client_in_internal_networks_resolves_internet_names():
    client = member("client:1", 4, via="me")
    assert not find_dns_view(client.shares[1].ranges[0].network_address, {}, client).scope.internal


def test_router_status_distinguishes_direct_relayed_and_dead_links():
    layout = laid_out(plan(*(member(name, number) for number, name in enumerate("abcd", 1))))
    a, b, c, _ = (peer.tag for peer in layout.peers)
    line = (
        f"links 1f {a},203.0.113.2:7,12.345 {b},{layout.peers[0].address}:1030,- {c},172.18.0.1:40000,0.4\n"
    )
    assert settings.compute_peer_links(layout, settings.parse_router_status(line)) == (
        Link(to="a", way=Way.DIRECT, seen_at=Endpoint(host="203.0.113.2", port=7), round_trip_ms=12),
        Link(to="b", way=Way.RELAYED),
        Link(to="c", way=Way.DIRECT, round_trip_ms=0.4),
        Link(to="d", way=Way.NONE),
    )


def test_a_damaged_status_never_raises():
    layout, dice = laid_out(plan(member("far", 1))), random.Random(1)
    hosts, ports, times = (
        ("1.2.3.4", "(none)", "[::1]", ""),
        (":7", ":0", ":x", ""),
        ("1", "-", "nan", "-1", "1e99", ""),
    )
    for _ in range(500):
        line = f"links 1f {layout.peers[0].tag},{dice.choice(hosts)}{dice.choice(ports)},{dice.choice(times)}"
        status = settings.parse_router_status(line[: dice.randrange(2 * len(line))])
        assert [link.to for link in settings.compute_peer_links(layout, status)] == ["far"]


@pytest.mark.parametrize("text", ["80", "9-8", "20000-19999", "70000", "all", "1024-"])
def test_invalid_port_range_is_refused_with_an_example(text, monkeypatch):
    monkeypatch.setenv(PORTS_VARIABLE, text)
    with pytest.raises(ValueError, match=f"{PORTS_VARIABLE} is '{text}'.*such as 15000-15999"):
        read_router_port_range()


def test_a_router_tries_its_own_port_first_and_never_that_of_a_stopped_one(tmp_path, monkeypatch):
    monkeypatch.setenv(PORTS_VARIABLE, "15000-15002")
    identities = RouterIdentityStore(tmp_path)
    for name, port in (("one", 15_001), ("other", 15_002)):
        identities.save(RouterIdentity(name, port, key(1)))
    assert identities.list_candidate_ports(identities.load_or_generate("one")) == [15_001, 15_000]


def test_a_damaged_key_is_replaced(tmp_path):
    identities = RouterIdentityStore(tmp_path)
    identities.save(RouterIdentity("one", 15_001, "short"))
    assert len(base64.b64decode(identities.load_or_generate("one").public_key)) == 32
