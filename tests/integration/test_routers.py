"""Routers join the bridges of two engines, one of them behind NAT, let nothing else pass, and recover from failures."""

import json
import socket
from collections.abc import Iterator
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv4Network
from pathlib import Path

import pytest

from deployments.networks.rules.wire import (
    AddressForward,
    AddressShare,
    Endpoint,
    NetworkMember,
    Segment,
    Way,
)
from dmsweb.testbed.shell import run_program
from tests.support.engine_machines import BEYOND, INTERNET, INTERNET_NAME, MachineNetwork, create_machines
from tests.support.routers import (
    Guest,
    Mesh,
    can_carry_large_data,
    create_mesh,
    fetch_word,
    get_namespace,
    is_echoed,
    list_reachable,
)

# WireGuard alone needs 15 s to give up a dead session.
RECOVERY_S = 14
SUBNETS = {"": "10.216.4.0/22", "back": "10.216.8.0/22"}
OTHER_SUBNETS = {"": "10.216.12.0/22", "back": "10.216.16.0/22"}


@dataclass
class Rig:
    """`web` and `api` run on the public machine, `cache` and `db` behind NAT. Only `api` and `db` are in `back`."""

    world: MachineNetwork
    mesh: Mesh
    home: Path
    web: Guest
    api: Guest
    cache: Guest
    db: Guest

    def is_linked(self) -> bool:
        return fetch_word(self.web.inside, self.cache.address, 0.5) == "cache"


@pytest.fixture(scope="module")
def rig(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Rig]:
    home = tmp_path_factory.mktemp("homes")
    with create_machines("", "cone") as made, create_mesh(made.machines, home, SUBNETS) as network:
        public, hidden = network.sides
        near = network.guest(public, "web"), network.guest(public, "api", "", "back")
        far = network.guest(hidden, "cache"), network.guest(hidden, "db", "back")
        network.linked()
        yield Rig(made, network, home, *near, *far)


def test_containers_reach_each_other_both_ways_under_their_own_addresses(rig):
    assert (fetch_word(rig.web.inside, rig.cache.address), fetch_word(rig.cache.inside, rig.web.address)) == (
        "cache",
        "web",
    )
    assert rig.cache.arrivals[-1].sender == str(rig.web.address)


def test_the_first_large_datagram_arrives(rig):
    assert is_echoed(rig.web.inside, rig.cache.address, 65_000)
    assert is_echoed(rig.cache.inside, rig.web.address, 65_000)


def test_traffic_between_machines_is_encrypted(rig):
    with rig.world.internet.entered():
        tap = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(3))
    with tap:
        assert fetch_word(rig.web.inside, rig.cache.address) == "cache"
        assert fetch_word(rig.world.machines[0].inside, INTERNET) == ""
        tap.settimeout(5)
        seen = b""
        while IPv4Address(INTERNET).packed not in seen:
            seen += tap.recv(1 << 16)
    assert IPv4Address(rig.world.machines[1].plan.address).packed in seen
    assert b"HTTP" not in seen


def test_internal_names_resolve_to_other_machines_and_public_names_as_before(rig):
    for name in ("cache", "cache.internal", "CACHE"):
        assert rig.web.run("wget", "-qO-", f"http://{name}:8080/") == "cache\n"
    assert rig.cache.lookup(INTERNET_NAME) == {INTERNET}


def test_a_container_knows_and_reaches_only_its_own_segments(rig):
    assert rig.api.run("wget", "-qO-", "http://db:8080/") == "db\n"
    assert rig.api.lookup("cache") == {str(rig.cache.address)}
    assert (rig.web.lookup("db"), rig.db.lookup("cache.internal")) == (set(), set())
    assert [IPv4Address(one) in IPv4Network(SUBNETS["back"]) for one in rig.db.lookup("api")] == [True]


def test_the_private_key_is_in_one_private_file_and_unknown_to_the_engine(rig):
    side = rig.mesh.sides[0]
    files = list((rig.home / side.id / "work" / "routers").iterdir())
    assert [file.stat().st_mode & 0o777 for file in files] == [0o600]
    key, router = json.loads(files[0].read_text())["private_key"], rig.mesh.router(side)
    assert key not in json.dumps(router.attrs) + router.logs().decode() + side.report.model_dump_json()
    assert [change for change in router.diff() or () if "key" in change["Path"]] == []


def test_old_address_forwards_to_its_holder_from_both_machines(rig):
    old = rig.mesh.subnets[""][-20]
    rig.mesh.extra = {"forwards": (AddressForward(old=old, new=rig.cache.address),)}
    neighbour = rig.mesh.guest(rig.mesh.sides[1], "neighbour")
    rig.mesh.apply()
    assert [fetch_word(guest.inside, old) for guest in (rig.web, neighbour)] == ["cache", "cache"]
    rig.mesh.extra = {}
    rig.mesh.apply()
    assert fetch_word(rig.web.inside, old, 1) == ""


def test_host_machine_reaches_the_network_only_if_the_plan_includes_it(rig):
    side = rig.mesh.sides[0]
    assert fetch_word(side.machine.inside, rig.cache.address, 1) == ""
    side.host = True
    rig.mesh.apply()
    assert fetch_word(side.machine.inside, rig.cache.address) == "cache"
    assert rig.cache.arrivals[-1].sender == str(side.shares[""].router)
    side.host = False


def test_an_endpoint_that_another_site_names_gets_only_handshakes(rig):
    public, hidden = rig.mesh.sides
    with public.machine.lan.entered():
        printer = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    with printer:
        printer.bind(("", 9100))
        printer.settimeout(15)
        plan = rig.mesh.plan()
        named = (Endpoint(host=IPv4Address(public.machine.router), port=9100),)
        members = (plan.members[0], plan.members[1].model_copy(update={"endpoints": named}))
        rig.world.cut(public.machine, hidden.machine)
        rig.mesh.apply_at(public, plan.model_copy(update={"members": members}))
        first = printer.recv(2048)
        is_echoed(rig.web.inside, rig.cache.address, timeout_s=0.1)
        assert {(data[0], len(data)) for data in (first, printer.recv(2048))} == {(1, 148)}
    rig.mesh.linked(Way.NONE)
    rig.world.heal()
    rig.mesh.linked()


def test_former_tunnel_address_is_never_routed_to_the_local_network(rig):
    public = rig.mesh.sides[0]
    plan, printer = rig.mesh.plan(), IPv4Address(BEYOND[1])
    share = AddressShare(segment="far", ranges=(IPv4Network(printer),), router=printer)
    third = NetworkMember(id="third", shares=(share,), public_key="A" * 41 + "EE=")
    segments = (*plan.segments, Segment(key="far", subnet=IPv4Network((printer, 24), strict=False)))

    def way() -> str:
        return rig.mesh.router(public).exec_run(["ip", "route", "get", str(printer)]).output.decode()

    assert " via " in way()
    rig.mesh.apply_at(
        public, plan.model_copy(update={"segments": segments, "members": (*plan.members, third)})
    )
    assert " dev wg0 " in way()
    rig.mesh.apply_at(public, plan)
    assert "No route to host" in way()


def opened(router) -> None:
    """Replace a router's rules by those of an ordinary NAT router, as the control of a test."""
    chain = "chain out { type nat hook postrouting priority 100; masquerade; }"
    rules = f"delete table inet dms; table inet dms {{ {chain}; }}"
    assert router.exec_run(["nft", rules]).exit_code == 0


def test_router_does_not_forward_peers_or_containers_out_of_their_segment(rig):
    public = rig.world.machines[0]
    with (
        create_mesh([public], rig.home, OTHER_SUBNETS) as other,
        public.inside.serving("machine"),
        public.lan.serving("printer"),
        rig.world.internet.serving("internet"),
    ):
        (side,) = other.sides
        own, apart = other.guest(side, "own"), other.guest(side, "apart", "back")
        other.apply()
        outside = {
            "other segment": apart.address,
            "gateway": other.subnets[""][1],
            "machine": public.lan_address,
            "docker0": public.plan.bridge.partition("/")[0],
            "local network": public.router,
            "beyond": BEYOND[0],
            "internet": INTERNET,
        }
        # The peer has root on its machine, and sends everything into the tunnel.
        peer = rig.world.machines[1].inside
        routed = [address for name, address in outside.items() if name not in ("other segment", "gateway")]
        other.client(side, peer, *routed)
        assert list_reachable(peer, {"own": own.address, **outside}) == {"own"}
        # The guest of a virtual machine has root, too, and may choose the router as its gateway.
        with own.inside.entered():
            run_program("ip", "route", "replace", "default", "via", str(side.shares[""].router))
        del outside["gateway"]
        assert list_reachable(own.inside, {**outside, "other deployment": rig.web.address}) == set()
        opened(other.router(side))
        assert list_reachable(own.inside, outside) == set(outside)
        assert list_reachable(peer, {**outside, "gateway": other.subnets[""][1]}) == {*outside, "gateway"}


def test_a_peer_cannot_send_from_an_address_of_another_member(rig):
    hidden = rig.mesh.sides[1]
    inside, stolen = get_namespace(rig.mesh.router(hidden)), rig.mesh.subnets[""][-30]
    before = len(rig.web.arrivals)
    for sender in (stolen, hidden.shares[""].router):
        with inside.entered(), socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as link:
            link.setsockopt(socket.SOL_IP, socket.IP_TRANSPARENT, 1)
            link.bind((str(sender), 0))
            link.sendto(b"from whom", (str(rig.web.address), 8080))
    assert is_echoed(inside, rig.web.address)
    assert {one.sender for one in rig.web.arrivals[before:]} == {str(hidden.shares[""].router)}


def test_a_client_reaches_all_machines_and_names_through_one_router_until_it_is_ended(rig):
    public = rig.mesh.sides[0]
    laptop = rig.world.internet
    address = rig.mesh.client(public, laptop)
    assert [fetch_word(laptop, guest.address) for guest in (rig.web, rig.cache)] == ["web", "cache"]
    assert rig.cache.arrivals[-1].sender == str(address)
    assert fetch_word(laptop, rig.db.address, 1) == ""
    answer = laptop.run("busybox", "nslookup", "-type=a", "cache.internal", str(public.shares[""].router))
    assert f"Address: {rig.cache.address}" in answer
    rig.mesh.until(lambda: [link.way for link in public.report.links] == [Way.DIRECT] * 2)
    rig.mesh.clients.clear()
    rig.mesh.apply()
    assert fetch_word(laptop, rig.web.address, 1) == ""


def test_large_packets_cross_a_low_mtu_path_without_icmp(rig):
    hub, names = rig.world.internet, [machine.plan.name for machine in rig.world.machines]
    rules = "table ip narrow { chain out { type filter hook output priority 0; ip protocol icmp drop; }; }"
    hub.run("nft", rules)
    routes = [
        f"{machine.plan.address}/32 dev {name}"
        for machine, name in zip(rig.world.machines, names, strict=True)
    ]
    table = "table 77"
    steps = [f"route add {route} {table} mtu lock 1400" for route in routes] + [f"rule add {table}"]
    hub.run("ip", "-batch", "-", stdin="\n".join(steps))
    try:
        assert can_carry_large_data(rig.web, rig.cache)
    finally:
        hub.run("ip", "-batch", "-", stdin=f"rule delete {table}\nroute flush {table}")
        hub.run("nft", "delete table ip narrow")


def test_killed_router_comes_back_with_its_key_and_port(rig):
    side = rig.mesh.sides[0]
    known = side.report.public_key, side.report.endpoints
    rig.mesh.router(side).kill()
    assert rig.mesh.until(rig.is_linked) < RECOVERY_S
    assert (side.report.public_key, side.report.endpoints) == known


def test_removing_the_last_router_leaves_no_containers_networks_or_rules(rig):
    side = rig.mesh.sides[0]
    port = side.report.endpoints[0].port
    assert side.routers.list_deployments() == [rig.mesh.id]
    assert str(port) in side.machine.inside.run("iptables-save")
    side.routers.remove(rig.mesh.id)
    client = side.machine.client
    assert side.routers.list_deployments() == []
    assert client.containers.list(all=True, filters={"label": "dms.node"}) == []
    assert client.networks.list(filters={"label": "dms.node"}) == []
    assert f"--dport {port}" not in side.machine.inside.run("iptables-save")
    assert list((rig.home / side.id / "work" / "routers").iterdir()) == []
