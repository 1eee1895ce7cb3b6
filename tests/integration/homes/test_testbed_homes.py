"""The homes of a test-bed block and forward what the tests of connections rely on."""

import socket
from collections.abc import Iterator

import pytest

from dmsweb.testbed.rules.plan import IROH_RELAY_PORT, PORT
from tests.support.engine_machines import INTERNET, MachineNetwork, create_home_machines
from tests.support.namespaces import Namespace

SILENCE_S = 0.3


@pytest.fixture(scope="module")
def homes() -> Iterator[MachineNetwork]:
    with create_home_machines("public", "upnp", "symmetric", "no-udp", "nat", "same") as world:
        yield world


def open_udp_socket(namespace: Namespace) -> socket.socket:
    with namespace.entered():
        udp = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    udp.bind(("", 0))
    udp.settimeout(SILENCE_S)
    return udp


def find_sender_address(sender: Namespace, receiver: Namespace, address: str) -> str | None:
    """Send one datagram; return where it seems to come from, or None if it does not arrive."""
    with open_udp_socket(sender) as sending, open_udp_socket(receiver) as receiving:
        sending.sendto(b".", (address, receiving.getsockname()[1]))
        try:
            return receiving.recvfrom(1)[1][0]
        except TimeoutError:
            return None


def can_connect(namespace: Namespace, address: str, port: int) -> bool:
    with namespace.entered():
        try:
            socket.create_connection((address, port), SILENCE_S).close()
        except OSError:
            return False
    return True


def test_no_router_forwards_a_port(homes: MachineNetwork) -> None:
    for machine in homes.machines:
        is_public = machine.plan.home_kind == "public"
        with machine.inside.serving("site", PORT):
            assert can_connect(homes.internet, machine.plan.address, PORT) == is_public
        assert bool(find_sender_address(homes.internet, machine.inside, machine.plan.address)) == is_public


def test_udp_is_allowed_out_of_every_home_except_the_no_udp_one(homes: MachineNetwork) -> None:
    for machine in homes.machines:
        expected = None if machine.plan.home_kind == "no-udp" else machine.plan.address
        assert find_sender_address(machine.inside, homes.internet, INTERNET) == expected


def test_machines_of_one_home_share_its_network_and_its_changed_address(homes: MachineNetwork) -> None:
    *_, first, second = homes.machines
    old_address = first.plan.address
    homes.readdress(second)

    assert find_sender_address(first.inside, second.inside, second.lan_address) == first.lan_address
    assert first.plan.address == second.plan.address != old_address
    assert find_sender_address(first.inside, homes.internet, INTERNET) == first.plan.address


def test_relay_is_reachable_from_every_home_unless_it_is_stopped(homes: MachineNetwork) -> None:
    homes.iroh_relay.stop()
    assert not any(can_connect(machine.inside, INTERNET, IROH_RELAY_PORT) for machine in homes.machines)
    homes.iroh_relay.start()
    assert all(can_connect(machine.inside, INTERNET, IROH_RELAY_PORT) for machine in homes.machines)
