"""`PortAllocator` on rows, and the bugs of the reference it does not have."""

from random import Random

import pytest
from django.utils import timezone

from capabilities.models import Identity
from capabilities.rules.refusal import Refusal
from node.machines.rules.ports import PortRange
from node.machines.rules.resources import Resources
from node.machines.services.capacity import CapacityChecker
from node.machines.services.ports import PortAllocator
from node.models import Node, Peer, Reservation
from node.outside import OUTSIDE
from tests.support.node.hardware import FixedProbe, make_node

pytestmark = [pytest.mark.django_db, pytest.mark.postgresql]


@pytest.fixture
def node() -> Node:
    return make_node()


def allocator(node: Node, low: int, high: int) -> PortAllocator:
    return PortAllocator(node, allowed=PortRange(low, high), random=Random(3))


def test_a_reserved_port_can_be_reserved_again_after_release(node: Node) -> None:
    ports = allocator(node, 8000, 8100)
    ports.allocate_ports("a", [8081])
    assert ports.allocated([8080, 8081])
    ports.release("a")
    ports.release("a")
    assert not ports.allocated([8081])
    ports.allocate_ports("b", [8081])
    assert ports.get_allocation("b") == [8081]


def test_refused_request_changes_no_port_reservation(node: Node) -> None:
    ports = allocator(node, 8000, 8100)
    ports.allocate_ports("other", [8001])
    with pytest.raises(Refusal, match="cannot allocate port 8001: port 8001 is already reserved"):
        ports.allocate_ports("mine", [8000, 8001])
    assert ports.get_allocation("other") == [8001]
    assert not ports.allocated([8000])


def test_second_request_adds_ports_and_release_frees_all(node: Node) -> None:
    ports = allocator(node, 8000, 8100)
    ports.allocate_ports("a", [8001])
    ports.allocate_ports("a", [8001, 8002])
    drawn = ports.allocate_random("a", 2)
    assert ports.get_allocation("a") == [8001, 8002, *drawn]
    ports.release("a")
    assert not ports.allocated([8001, 8002, *drawn])


def test_ports_available_counts_the_range(node: Node) -> None:
    ports = allocator(node, 8001, 8005)
    assert ports.ports_available(5)
    ports.allocate_random("a", 3)
    assert not ports.ports_available(3)
    assert ports.ports_available(2)


def test_request_for_too_many_ports_reserves_none(node: Node) -> None:
    ports = allocator(node, 8000, 8005)
    ports.allocate_random("a", 4)
    with pytest.raises(Refusal, match="failed to allocate 3 ports"):
        ports.allocate_random("b", 3)
    assert ports.ports_available(2)
    with pytest.raises(Refusal, match="port allocation ID not found: b"):
        ports.get_allocation("b")


def test_ports_busy_on_the_host_are_refused_and_not_drawn(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(OUTSIDE, "probe", FixedProbe(busy=frozenset({8000, 8001})))
    ports = allocator(node, 8000, 8002)
    with pytest.raises(Refusal, match="port 8000 is not free"):
        ports.allocate_ports("a", [8000])
    assert ports.allocate_random("a", 1) == [8002]


def test_two_nodes_reserve_the_same_port_independently(node: Node) -> None:
    allocator(node, 8000, 8005).allocate_ports("a", [8000])
    allocator(make_node("other"), 8000, 8005).allocate_ports("b", [8000])


def test_empty_static_port_list_reserves_nothing(node: Node) -> None:
    allocator(node, 8000, 8005).allocate_ports("a", [])
    assert not allocator(node, 8000, 8005).list_held_ports()


def test_ports_of_local_sites_are_never_allocated(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(OUTSIDE, "site_ports", lambda: {8000: "the web server of this site"})
    Peer.objects.create(did="did:key:z1", name="second", used_address="http://127.0.0.1:8001", via="hello")
    Peer.objects.create(did="did:key:z2", name="remote", used_address="http://192.0.2.7:8002", via="hello")
    ports = PortAllocator(node, allowed=PortRange(8000, 8002), own=True, asker=person("ann"))
    with pytest.raises(Refusal) as refused:
        ports.allocate_ports("a", [8000, 8001])
    assert "the web server of this site uses it" in refused.value.detail
    assert "the site second uses it" in refused.value.detail
    assert ports.allocate_random("a", 1) == [8002]


def person(name: str) -> Identity:
    return Identity.objects.create(did=f"did:key:z{name}", kind=Identity.Kind.USER, name=name)


def test_port_holder_is_shown_only_to_authorized_users(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(OUTSIDE, "probe", FixedProbe(busy=frozenset({8002})))
    monkeypatch.setattr(OUTSIDE, "port_holder", lambda port, names: "the process nginx (812)")
    ann, bob = person("ann"), person("bob")
    name = f"{'d' * 64}_here.web"
    Reservation.objects.create(
        node=node, owner=ann, deployment_id="d" * 64, allocation_id=name, cpu_centicores=1, ram_bytes=1,
        disk_bytes=1, expires_at=timezone.now(),
    )  # fmt: skip
    allocator(node, 8000, 8005).allocate_ports(name, [8001])

    def said(asker: Identity, port: int, *, own: bool = True) -> str:
        with pytest.raises(Refusal) as refused:
            PortAllocator(node, allowed=PortRange(8000, 8005), own=own, asker=asker).allocate_ports(
                "b", [port]
            )
        return refused.value.detail.partition(": ")[2]

    fitting = CapacityChecker(node)
    assert fitting.compute_spare_capacity().ports
    (reason,) = fitting.list_shortages([Resources()], [8001], own=True, asker=ann)
    assert "service web of deployment dddddddd" in reason.message
    assert said(ann, 8001) == "port 8001 is already reserved by service web of deployment dddddddd"
    assert said(bob, 8001) == "port 8001 is already reserved"
    assert said(bob, 8002) == "port 8002 is not free: the process nginx (812) uses it"
    assert said(bob, 8002, own=False) == "port 8002 is not free: something on this machine uses it"
