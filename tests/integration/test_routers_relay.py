"""Two routers behind NAT connect directly, or through a third one. The tests share them, and run in order."""

import socket
from collections.abc import Iterator
from dataclasses import dataclass

import pytest

from deployments.networks.rules.wire import Relay, Way
from tests.support.engine_machines import MachineNetwork, create_machines
from tests.support.routers import (
    Guest,
    Mesh,
    can_carry_large_data,
    create_mesh,
    fetch_word,
    get_namespace,
    is_echoed,
)

ALL_PROTOCOLS = 3


@dataclass
class Triangle:
    """`left` and `right` run on the first two machines. Only the third one has a public address."""

    world: MachineNetwork
    mesh: Mesh
    left: Guest
    right: Guest


@pytest.fixture(scope="module")
def triangle(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Triangle]:
    home = tmp_path_factory.mktemp("homes")
    with create_machines("cone", "cone", "") as world, create_mesh(world.machines, home) as mesh:
        yield Triangle(world, mesh, mesh.guest(mesh.sides[0], "left"), mesh.guest(mesh.sides[1], "right"))


def test_members_behind_nat_connect_at_the_addresses_that_a_third_member_observes(triangle):
    triangle.mesh.linked(Way.DIRECT)
    assert fetch_word(triangle.left.inside, triangle.right.address) == "right"


def test_third_member_relays_while_the_direct_link_is_cut(triangle):
    first, second, third = triangle.mesh.sides
    triangle.world.cut(first.machine, second.machine)
    triangle.mesh.extra = {"relays": (Relay(left=first.id, right=second.id, by=third.id),)}
    triangle.mesh.linked(Way.RELAYED)
    assert can_carry_large_data(triangle.left, triangle.right)


def test_relay_cannot_read_the_traffic(triangle):
    first, _, third = triangle.mesh.sides
    left, right, relay_address = triangle.left, triangle.right, third.shares[""].router
    with get_namespace(triangle.mesh.router(third)).entered():
        tap = socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM, socket.htons(ALL_PROTOCOLS))
    with tap:
        tap.bind(("wg0", ALL_PROTOCOLS))
        tap.settimeout(5)
        assert fetch_word(left.inside, right.address) == "right"
        # The third member can read what is meant for its own router. This also ends the recording.
        is_echoed(left.inside, relay_address, timeout_s=0.1)
        seen = b""
        while left.address.packed + relay_address.packed not in seen:
            seen += tap.recv(1 << 16)
    assert first.shares[""].router.packed + relay_address.packed in seen
    assert (b"HTTP" in seen, right.address.packed in seen) == (False, False)
