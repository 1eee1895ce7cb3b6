"""Routers find a way by themselves, and find it again after a failure."""

import random
import socket
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass

import pytest

from deployments.access.subnet.rules.wire import Relay, Way
from tests.support.engine_machines import MachineNetwork, create_machines
from tests.support.plans import make_contradictory_plan
from tests.support.routers import Guest, Mesh, create_mesh, fetch_word, get_namespace, is_echoed
from tests.support.services import wait_for
from workers.network.router.keys import PORTS_VARIABLE

# WireGuard alone needs 15 s to give up a dead session.
MENDED_S = 14
STREAM_BYTES = 5_000_000


def streamed(sender: Guest, receiver: Guest) -> int:
    """Send some megabytes by TCP, and return how many bytes have arrived."""
    with receiver.inside.entered():
        listener = socket.create_server(("", 0))
    with listener, sender.inside.entered():
        sending = socket.create_connection((str(receiver.address), listener.getsockname()[1]), 20)
        receiving, _ = listener.accept()
    receiving.settimeout(20)
    with sending, receiving, receiving.makefile("rb") as stream, ThreadPoolExecutor() as pool:
        pool.submit(sending.sendall, bytes(STREAM_BYTES))
        return len(stream.read(STREAM_BYTES))


def carries_everything(left: Guest, right: Guest) -> bool:
    pairs = ((left, right), (right, left))
    datagrams = [
        is_echoed(one.inside, other.address, size) for one, other in pairs for size in (1_400, 65_000)
    ]
    return all(datagrams) and all(streamed(*pair) == STREAM_BYTES for pair in pairs)


@dataclass
class Pair:
    world: MachineNetwork
    mesh: Mesh
    left: Guest
    right: Guest

    def answers(self) -> bool:
        return fetch_word(self.left.inside, self.right.address, 0.5) == "right"

    def mended(self) -> float:
        return self.mesh.until(self.answers)


@pytest.fixture(
    scope="module", params=[pytest.param("", marks=pytest.mark.soak), "cone"], ids=["public", "behind_nat"]
)
def two(request: pytest.FixtureRequest) -> Iterator[MachineNetwork]:
    with create_machines("", request.param) as made:
        yield made


@pytest.fixture
def pair(two, tmp_path) -> Iterator[Pair]:
    with create_mesh(two.machines, tmp_path) as network:
        guests = network.guest(network.sides[0], "left"), network.guest(network.sides[1], "right")
        network.linked()
        yield Pair(two, network, *guests)


def test_a_killed_or_restarted_router_comes_back_with_its_key_and_port(pair):
    for side in pair.mesh.sides:
        known = side.report.public_key, side.report.endpoints
        for blow in ("kill", "restart", "pause"):
            getattr(pair.mesh.router(side), blow)()
            assert pair.mended() < MENDED_S, (side.id, blow)
            assert (side.report.public_key, side.report.endpoints) == known


def test_a_router_starts_its_programs_again_without_the_node(pair):
    for side in pair.mesh.sides:
        killed = pair.mesh.router(side).exec_run(
            ["busybox", "sh", "-c", "kill -9 $(pidof wireguard-go dnsmasq)"]
        )
        assert killed.exit_code == 0
        wait_for(pair.answers, timeout_s=MENDED_S)
        assert pair.left.lookup("right") == pair.right.lookup("right") == {str(pair.right.address)}


def test_a_dead_link_is_noticed_in_seconds_and_heals_without_the_node(pair):
    pair.world.cut(*pair.world.machines)
    assert pair.mesh.linked(Way.NONE) < MENDED_S
    pair.world.heal()
    wait_for(pair.answers, timeout_s=MENDED_S)


def test_link_recovers_after_an_address_change_on_either_side(pair):
    for machine in pair.world.machines:
        pair.world.readdress(machine)
        assert pair.mended() < MENDED_S, machine.plan.name


def test_a_router_stays_while_the_name_of_its_machine_does_not_resolve(pair):
    side = pair.mesh.sides[0]
    before = pair.mesh.router(side).id
    with side.machine.inside.entered():
        report = side.routers.apply(pair.mesh.id, side.id, pair.mesh.plan(), side.bridges, ())
    assert (report.endpoints, pair.mesh.router(side).id, pair.answers()) == ((), before, True)


def test_router_recovers_after_an_engine_restart(pair):
    pair.world.machines[1].engine_restart()
    pair.right.container.start()
    pair.mesh.apply()
    with get_namespace(pair.right.container).serving("right"):
        assert pair.mended() < MENDED_S


def test_large_packets_cross_a_low_mtu_path_without_icmp(pair):
    hub, names = pair.world.internet, [machine.plan.name for machine in pair.world.machines]
    rules = "table ip narrow { chain out { type filter hook output priority 0; ip protocol icmp drop; }; }"
    hub.run("nft", rules)
    routes = [
        f"{machine.plan.address}/32 dev {name}"
        for machine, name in zip(pair.world.machines, names, strict=True)
    ]
    table = "table 77"
    steps = [f"route add {route} {table} mtu lock 1400" for route in routes] + [f"rule add {table}"]
    hub.run("ip", "-batch", "-", stdin="\n".join(steps))
    try:
        assert carries_everything(pair.left, pair.right)
    finally:
        hub.run("ip", "-batch", "-", stdin=f"rule delete {table}\nroute flush {table}")
        hub.run("nft", "delete table ip narrow")


def test_router_takes_a_free_port_of_the_range_or_reports_that_none_is_free(two, tmp_path, monkeypatch):
    machine = two.machines[0]
    with machine.inside.serving("other", 15_000), create_mesh([machine], tmp_path) as network:
        (side,) = network.sides
        monkeypatch.setenv(PORTS_VARIABLE, "15000")
        report = side.routers.apply(network.id, side.id, network.plan(), side.bridges, side.hosts)
        assert (report.public_key, PORTS_VARIABLE in report.problem) == (None, True)
        monkeypatch.setenv(PORTS_VARIABLE, "15000-15001")
        assert network.apply_at(side, network.plan()).endpoints[0].port == 15_001


def test_two_members_behind_nat_connect_at_the_addresses_a_third_member_observes(tmp_path):
    with create_machines("cone", "cone", "") as made, create_mesh(made.machines, tmp_path) as network:
        left, right = network.guest(network.sides[0], "left"), network.guest(network.sides[1], "right")
        network.linked()
        made.cut(made.machines[0], made.machines[2])
        assert carries_everything(left, right)


def test_third_member_relays_traffic_that_it_cannot_decrypt(tmp_path):
    with (
        create_machines("symmetric", "symmetric", "") as made,
        create_mesh(made.machines, tmp_path) as network,
    ):
        first, second, third = network.sides
        left, right = network.guest(first, "left"), network.guest(second, "right")
        network.linked(Way.DIRECT, 0, 2)
        network.linked(Way.DIRECT, 1, 2)
        assert (fetch_word(left.inside, right.address), network.ways(first, second)) == ("", {Way.NONE})
        network.extra = {"relays": (Relay(left=first.id, right=second.id, by=third.id),)}
        assert network.linked(Way.RELAYED) < MENDED_S
        assert carries_everything(left, right)
        with get_namespace(network.router(third)).entered():
            tap = socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM, socket.htons(3))
        with tap:
            tap.bind(("wg0", 3))
            tap.settimeout(5)
            assert fetch_word(left.inside, right.address) == "right"
            # The third member can read what is meant for its own router. This also ends the recording.
            is_echoed(left.inside, third.shares[""].router, timeout_s=0.1)
            seen = b""
            while left.address.packed + third.shares[""].router.packed not in seen:
                seen += tap.recv(1 << 16)
        assert first.shares[""].router.packed + third.shares[""].router.packed in seen
        assert (b"HTTP" in seen, right.address.packed in seen) == (False, False)
        network.extra = {}
        network.linked(Way.NONE)


def test_relayed_pair_returns_to_the_direct_path_when_it_recovers(tmp_path):
    with create_machines("", "", "") as made, create_mesh(made.machines, tmp_path) as network:
        first, second, third = network.sides
        left, right = network.guest(first, "left"), network.guest(second, "right")
        made.cut(first.machine, second.machine)
        network.extra = {"relays": (Relay(left=first.id, right=second.id, by=third.id),)}
        network.linked(Way.RELAYED)
        made.heal()
        network.linked(Way.DIRECT)
        made.cut(first.machine, third.machine)
        assert fetch_word(left.inside, right.address) == "right"


def test_router_accepts_self_contradictory_plans(two, tmp_path):
    subnets = {"": "10.216.4.0/22", "back": "10.216.8.0/22"}
    with create_mesh([two.machines[0]], tmp_path, subnets) as network:
        (side,) = network.sides
        guest = network.guest(side, "own")
        sound = network.plan()
        for seed in range(25):
            assert network.apply_at(side, make_contradictory_plan(random.Random(seed), sound)).public_key, (
                seed
            )
        network.apply_at(side, sound)
        assert guest.lookup("own.internal") == {str(guest.address)}
