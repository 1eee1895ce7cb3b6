"""A deployment's private network over the bare engines of a `World`, with the test as its orchestrator."""

import base64
import os
import re
import socket
import time
import uuid
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, field
from ipaddress import IPv4Address, IPv4Network
from pathlib import Path
from typing import Any

from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey
from docker.models.containers import Container
from docker.types import IPAMConfig, IPAMPool

from deployments.networks.rules.wire import (
    AddressShare,
    Name,
    NetworkMember,
    NetworkPlan,
    Report,
    Segment,
    Way,
)
from tests.support.engine_machines import Machine
from tests.support.namespaces import MOCK_PORT, Arrival, Namespace
from tests.support.require import require
from tests.support.services import wait_for
from workers.docker.engine import Engine
from workers.networks.router.routers import Routers

IMAGE = "dms.local/base:1"
WAIT_S = 40
STREAM_BYTES = 5_000_000


def get_namespace(container: Container) -> Namespace:
    """Return the network namespace of a container, for `entered` and `serving`."""
    container.reload()
    return Namespace(f"/proc/{container.attrs['State']['Pid']}/ns/net")


def fetch_word(origin: Namespace, address: object, timeout_s: float = 3) -> str:
    """Return the word of the mock server at an address; "" without an answer."""
    with (
        origin.entered(),
        suppress(OSError),
        socket.create_connection((str(address), MOCK_PORT), timeout_s) as link,
    ):
        link.sendall(b"GET / HTTP/1.0\r\n\r\n")
        return link.recv(1024).decode().split()[-1]
    return ""


def is_echoed(origin: Namespace, address: object, size: int = 100, timeout_s: float = 3) -> bool:
    """Say whether the mock server at an address sends one datagram back."""
    data = os.urandom(size)
    with origin.entered(), socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as link, suppress(OSError):
        link.settimeout(timeout_s)
        link.sendto(data, (str(address), MOCK_PORT))
        return link.recv(1 << 16) == data
    return False


def list_reachable(origin: Namespace, targets: Mapping[str, object]) -> set[str]:
    """Return the names of the targets that answer by TCP or UDP. All are asked at once."""
    with ThreadPoolExecutor(2 * len(targets)) as pool:
        asked = [
            (name, pool.submit(ask, origin, address, timeout_s=1.5))
            for name, address in targets.items()
            for ask in (fetch_word, is_echoed)
        ]
        return {name for name, answer in asked if answer.result()}


@dataclass
class Guest:
    """An ordinary container with a mock server that answers with its name."""

    container: Container
    inside: Namespace
    address: IPv4Address
    arrivals: list[Arrival]

    def run(self, *command: str) -> str:
        """Return the output of a command in it."""
        return str(self.container.exec_run(["timeout", "20", *command]).output.decode())

    def lookup(self, name: str) -> set[str]:
        """Return the addresses of a name."""
        return set(re.findall(r"^Address: ([0-9.]+)$", self.run("nslookup", "-type=a", name), re.MULTILINE))


def _send_stream(sender: Guest, receiver: Guest) -> int:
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


def can_carry_large_data(left: Guest, right: Guest) -> bool:
    """Say whether large datagrams and a long stream pass between two guests, in both directions."""
    pairs = ((left, right), (right, left))
    datagrams = [
        is_echoed(sender.inside, receiver.address, size)
        for sender, receiver in pairs
        for size in (1_400, 65_000)
    ]
    return all(datagrams) and all(_send_stream(*pair) == STREAM_BYTES for pair in pairs)


@dataclass
class Side:
    """One machine's part of the network."""

    id: str
    machine: Machine
    routers: Routers
    shares: dict[str, AddressShare] = field(default_factory=dict)
    bridges: dict[str, str] = field(default_factory=dict)
    views: dict[IPv4Address, frozenset[str]] = field(default_factory=dict)
    report: Report | None = None
    host: bool = False

    @property
    def hosts(self) -> list[IPv4Address]:
        """The address that the machine knows as its own. Behind NAT nobody else reaches it."""
        plan = self.machine.plan
        return [IPv4Address(self.machine.lan_address if plan.nat else plan.address)]


class Mesh:
    """The routers of one deployment. `extra` holds further members of the plan, such as `relays`."""

    def __init__(
        self, stack: ExitStack, machines: Sequence[Machine], home: Path, subnets: dict[str, str]
    ) -> None:
        self.id = str(uuid.uuid4())
        self.subnets = {key: IPv4Network(subnet) for key, subnet in subnets.items()}
        self.names: list[Name] = []
        self.clients: list[NetworkMember] = []
        self.extra: dict[str, Any] = {}
        self._stack = stack
        self.sides = [self._side(number, machine, home) for number, machine in enumerate(machines)]

    def _side(self, number: int, machine: Machine, home: Path) -> Side:
        name = machine.plan.name
        routers = Routers(Engine({"DOCKER_HOST": machine.docker_host}), f"did:key:{name}", home / name)
        side = Side(name, machine, routers)
        for key, subnet in self.subnets.items():
            lower, upper = subnet.subnets()
            block = list(upper.subnets(new_prefix=27))[number]
            side.shares[key] = AddressShare(segment=key, ranges=(block,), router=block[1])
            pools = IPAMConfig(pool_configs=[IPAMPool(str(subnet), str(lower))])
            network = machine.client.networks.create(f"dms-{uuid.uuid4().hex[:20]}", ipam=pools)
            self._stack.callback(network.remove)
            side.bridges[key] = str(network.name)
        self._stack.callback(routers.remove, self.id)
        return side

    def guest(self, side: Side, name: str, *segments: str, **options: Any) -> Guest:
        """Start a container with an address and a name in each segment; by default in the usual one."""
        keys, api = segments or ("",), side.machine.client.api
        taken = {one.address for one in self.names}
        addresses = [
            next(one for one in list(side.shares[key].ranges[0])[2:] if one not in taken) for key in keys
        ]
        first = side.bridges[keys[0]]
        host = api.create_host_config(network_mode=first, dns=[str(side.shares[keys[0]].router)], **options)
        interface = api.create_networking_config(
            {first: api.create_endpoint_config(ipv4_address=str(addresses[0]))}
        )
        made = api.create_container(IMAGE, ["sleep", "900"], host_config=host, networking_config=interface)
        container = side.machine.client.containers.get(made["Id"])
        self._stack.callback(container.remove, force=True)
        for key, address in zip(keys, addresses, strict=True):
            self.names.append(Name(segment=key, name=name, address=address))
            side.views[address] = frozenset(keys)
            if key != keys[0]:
                api.connect_container_to_network(container.id, side.bridges[key], ipv4_address=str(address))
        container.start()
        inside = get_namespace(container)
        return Guest(
            container, inside, addresses[0], self._stack.enter_context(inside.serving(name)).arrivals
        )

    def client(self, via: Side, inside: Namespace, *routed: object) -> IPv4Address:
        """Join with ordinary WireGuard from a namespace, which sends the subnets and `routed` into the tunnel."""
        key, device = X25519PrivateKey.generate(), f"wg{uuid.uuid4().hex[:8]}"
        private, public = (
            base64.b64encode(raw).decode()
            for raw in (key.private_bytes_raw(), key.public_key().public_bytes_raw())
        )
        address = self.subnets[""][-2 - len(self.clients)]
        share = AddressShare(ranges=(IPv4Network(address),), router=address)
        self.clients.append(
            NetworkMember(id=f"client:{device}", shares=(share,), public_key=public, via=via.id)
        )
        self.apply()
        assert via.report
        endpoint, control = via.report.endpoints[0], Path(f"/var/run/wireguard/{device}.sock")
        self._stack.callback(control.unlink, missing_ok=True)
        self._stack.enter_context(
            inside.running("sh", "-c", f"exec wireguard-go -f {device} >/dev/null 2>&1")
        )
        wait_for(control.exists, what="the client's WireGuard")
        peer = f"peer {via.report.public_key} allowed-ips 0.0.0.0/0 endpoint {endpoint.host}:{endpoint.port}"
        inside.run("wg", "set", device, "private-key", "/dev/stdin", *peer.split(), stdin=private)
        steps = [f"address add {address}/32 dev {device}", f"link set {device} mtu 1280 up"]
        steps += [f"route add {target} dev {device}" for target in (*self.subnets.values(), *routed)]
        inside.run("ip", "-batch", "-", stdin="\n".join(steps))
        return address

    def router(self, side: Side) -> Container:
        """Return the container of a side's router."""
        marks = [f"dms.deployment={self.id}", "dms.executor=router"]
        return side.machine.client.containers.list(all=True, filters={"label": marks})[0]

    def plan(self) -> NetworkPlan:
        """Return the plan that follows from the last reports."""
        segments = tuple(Segment(key=key, subnet=subnet) for key, subnet in self.subnets.items())
        members = (*map(self._member, self.sides), *self.clients)
        return NetworkPlan(
            generation=1, segments=segments, members=members, names=tuple(self.names), **self.extra
        )

    def _member(self, side: Side) -> NetworkMember:
        links = [link for other in self.sides if other.report for link in other.report.links]
        seen = [link.seen_at for link in links if link.to == side.id and link.seen_at]
        return NetworkMember(
            id=side.id,
            shares=tuple(side.shares.values()),
            public_key=side.report and side.report.public_key,
            endpoints=tuple(dict.fromkeys([*(side.report.endpoints if side.report else ()), *seen])),
            host=side.host,
        )

    def apply_at(self, side: Side, plan: NetworkPlan) -> Report:
        """Give one side a plan, and keep its report."""
        with side.machine.inside.entered():
            side.report = side.routers.apply(
                self.id, side.id, plan, side.bridges, side.hosts, views=side.views
            )
        assert side.report.problem == ""
        return side.report

    def apply(self) -> None:
        """Give all sides the next plan at once."""
        plan = self.plan()
        with ThreadPoolExecutor() as pool:
            list(pool.map(lambda side: self.apply_at(side, plan), self.sides))

    def ways(self, one: Side, other: Side) -> set[Way]:
        """Return what two sides have last reported about the link between them."""
        return {
            next((link.way for link in side.report.links if link.to == far.id), Way.NONE)
            for side, far in ((one, other), (other, one))
            if side.report
        }

    def until(self, reached: Callable[[], object]) -> float:
        """Apply plans until something holds. Return the seconds that it took."""
        began = time.monotonic()
        self.apply()
        while not reached():
            assert time.monotonic() - began < WAIT_S, [side.report for side in self.sides]
            time.sleep(0.1)
            self.apply()
        return time.monotonic() - began

    def linked(self, way: Way = Way.DIRECT, first: int = 0, second: int = 1) -> float:
        """Apply plans until two sides report this way to each other."""
        return self.until(lambda: self.ways(self.sides[first], self.sides[second]) == {way})


@contextmanager
def create_mesh(
    machines: Sequence[Machine], home: Path, subnets: dict[str, str] | None = None
) -> Iterator[Mesh]:
    """Give bridges on the machines, and remove them with all containers at the end."""
    for program in ("nft", "wg", "wireguard_go", "dnsmasq"):
        require(program)
    with ExitStack() as stack:
        yield Mesh(stack, machines, home, subnets or {"": "10.216.4.0/22"})
