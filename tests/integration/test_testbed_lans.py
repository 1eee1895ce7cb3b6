"""Local networks, NATs and changed addresses of a test-bed do what tests of firewall and routers rely on."""

import socket
from collections.abc import Iterator

import pytest

from tests.support.engine_machines import INTERNET, MachineNetwork, create_machines
from tests.support.namespaces import Namespace


@pytest.fixture(scope="module")
def bare() -> Iterator[MachineNetwork]:
    with create_machines("", "cone", "symmetric", engines=False) as made:
        yield made


def udp(namespace: Namespace, port: int = 0) -> socket.socket:
    with namespace.entered():
        made = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    made.bind(("", port))
    made.settimeout(5)
    return made


def seen_as(sender: socket.socket, receiver: socket.socket, address: str) -> tuple[str, int]:
    sender.sendto(b".", (address, receiver.getsockname()[1]))
    return receiver.recvfrom(1)[1]


def test_a_cone_nat_keeps_a_port_for_all_targets_and_a_symmetric_one_does_not(bare: MachineNetwork) -> None:
    public, cone, symmetric = bare.machines
    with udp(public.inside) as first, udp(bare.internet) as second:
        for machine, expected in ((cone, True), (symmetric, False)):
            with udp(machine.inside) as sender:
                targets = (
                    (first, public.plan.address),
                    (second, INTERNET),
                    (second, bare.plan.get_address(253)),
                )
                seen = {seen_as(sender, *target) for target in targets}
            assert {address for address, _ in seen} == {machine.plan.address}
            assert (len(seen) == 1) is expected


def test_nat_lets_in_only_replies(bare: MachineNetwork) -> None:
    public, cone, _ = bare.machines
    with udp(public.inside) as outside, udp(cone.inside, 4000) as inside:
        outside.sendto(b"unasked", (cone.plan.address, 4000))
        outside.sendto(b"answer", seen_as(inside, outside, public.plan.address))
        assert inside.recv(100) == b"answer"


def test_a_machine_sends_from_its_changed_address(bare: MachineNetwork) -> None:
    with udp(bare.internet) as receiver:
        for machine in bare.machines:
            with udp(machine.inside) as sender:
                before = seen_as(sender, receiver, INTERNET)[0]
                bare.readdress(machine)
                assert seen_as(sender, receiver, INTERNET)[0] == machine.plan.address != before


def test_no_route_leads_out_of_the_namespaces(bare: MachineNetwork) -> None:
    routes = bare.internet.run("ip", "-4", "route", "show").splitlines()
    devices = {line.partition(" dev ")[2].split()[0] for line in routes}
    assert devices == {one.plan.name for one in bare.machines}
    assert not any(line.startswith("default") for line in routes)
