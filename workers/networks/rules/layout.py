"""Reads a plan from the position of one router: its own interfaces, its peers, and what it passes on for others.

The plan may come from another site. Anything in it that contradicts the rest is left out here, so that the later steps
write only settings that the kernel accepts.
"""

import base64
import hashlib
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from ipaddress import IPv4Address, IPv4Network, collapse_addresses
from typing import Final

from deployments.networks.rules.wire import (
    AddressForward,
    AddressShare,
    Endpoint,
    NetworkMember,
    NetworkPlan,
)

# Within the tunnels, a relaying router has one of these ports for each member.
RELAY_PORTS: Final = range(1024, 5120)
# This host, loopback, link-local, and multicast with all above it. No other machine has such an address.
UNROUTABLE: Final = tuple(map(IPv4Network, ("0.0.0.0/8", "127.0.0.0/8", "169.254.0.0/16", "224.0.0.0/3")))


@dataclass(frozen=True)
class RouterAttachment:
    """The router's place in a network of the engine. It gets a new `id` whenever it is connected."""

    id: str
    subnet: IPv4Network
    gateway: IPv4Address


@dataclass(frozen=True)
class RouterHost:
    """The surroundings of a router: its UDP port, the network of its encrypted side, and its bridges by segment."""

    port: int
    outside: RouterAttachment
    bridges: Mapping[str, RouterAttachment] = field(default_factory=dict)
    internal_segments: frozenset[str] = frozenset()


@dataclass(frozen=True)
class Interface:
    """A segment in which the router's machine has a share. It has no `bridge` while nothing runs in it here."""

    key: str
    subnet: IPv4Network
    address: IPv4Address
    ranges: tuple[IPv4Network, ...]
    bridge: RouterAttachment | None

    @property
    def reserved(self) -> tuple[IPv4Address, ...]:
        """The addresses that lead to the machine itself, whatever the plan says about them."""
        gateway = (self.bridge.gateway,) if self.bridge else ()
        return (self.subnet.network_address, *gateway, self.subnet.broadcast_address)


@dataclass(frozen=True)
class TunnelPeer:
    """The other end of a tunnel. A client has no `address`, because it dials by itself and need not answer a ping."""

    member: str
    key: str
    address: IPv4Address | None
    ranges: tuple[IPv4Network, ...]
    direct: tuple[Endpoint, ...] = ()
    relay: Endpoint | None = None

    @property
    def tag(self) -> str:
        """A short name that fits into a file name."""
        return hashlib.sha256(self.key.encode()).hexdigest()[:10]


@dataclass(frozen=True)
class RelayPath:
    """One direction of a relay. Each side stands for the other one under a port of the relaying router."""

    sender: IPv4Address
    sender_port: int
    receiver: IPv4Address
    receiver_port: int


@dataclass(frozen=True)
class RouterLayout:
    """Everything that one router has to do. Other routers reach it at `address` within the tunnels."""

    place: RouterHost
    address: IPv4Address | None = None
    host: bool = False
    interfaces: tuple[Interface, ...] = ()
    peers: tuple[TunnelPeer, ...] = ()
    passages: tuple[RelayPath, ...] = ()
    forwards: tuple[AddressForward, ...] = ()


def assign_stable_numbers(names: Iterable[str], numbers: range) -> dict[str, int]:
    """Give each name a number of its own, which nearly always stays when other names come and go."""
    name_by_number: dict[int, str] = {}
    for name in sorted(set(names)):
        index = int.from_bytes(hashlib.sha256(name.encode()).digest()[:4])
        while numbers[index % len(numbers)] in name_by_number:
            index += 1
        name_by_number[numbers[index % len(numbers)]] = name
    return {name: number for number, name in name_by_number.items()}


def is_in_networks(address: IPv4Address, networks: Iterable[IPv4Network]) -> bool:
    """Say whether one of the networks has the address."""
    return any(address in network for network in networks)


def select_usable_shares(plan: NetworkPlan, member_id: str) -> dict[str, AddressShare]:
    """Return the usable shares of a member by segment, the usual one first. They lie within their subnets."""
    member, subnets = plan.find_member(member_id), _select_usable_subnets(plan)
    usable = {}
    for share in sorted(member.shares if member else (), key=lambda member_share: member_share.segment):
        subnet = subnets.get(share.segment)
        ranges = tuple(
            collapse_addresses(network for network in share.ranges if subnet and network.subnet_of(subnet))
        )
        if is_in_networks(share.router, ranges):
            usable[share.segment] = share.model_copy(update={"ranges": ranges})
    return usable


def _select_usable_subnets(plan: NetworkPlan) -> dict[str, IPv4Network]:
    subnets: dict[str, IPv4Network] = {}
    for segment in plan.segments:
        if not any(map(segment.subnet.overlaps, (*UNROUTABLE, *subnets.values()))):
            subnets.setdefault(segment.key, segment.subnet)
    return subnets


def compute_router_layout(
    plan: NetworkPlan, member_id: str, public_key: str, place: RouterHost
) -> RouterLayout:
    """Return the work of a member's router. A router without a share has none."""
    shares = {member.id: select_usable_shares(plan, member.id) for member in plan.members}
    me, subnets = plan.find_member(member_id), _select_usable_subnets(plan)
    if me is None or not shares[member_id]:
        return RouterLayout(place)
    interfaces = tuple(
        Interface(key, subnets[key], share.router, share.ranges, place.bridges.get(key))
        for key, share in shares[member_id].items()
    )
    addresses = {
        member.id: next(iter(shares[member.id].values())).router
        for member in plan.members
        if shares[member.id] and member.via is None
    }
    reading = _PlanReader(
        plan, me, interfaces, shares, addresses, assign_stable_numbers(addresses, RELAY_PORTS), place
    )
    peers = tuple(reading.list_peers(public_key))
    passages = tuple(reading.list_relay_paths({peer.member for peer in peers}))
    return RouterLayout(
        place,
        interfaces[0].address,
        me.host,
        interfaces,
        peers,
        passages,
        tuple(_resolve_forwards(plan, interfaces)),
    )


@dataclass(frozen=True)
class _PlanReader:
    plan: NetworkPlan
    me: NetworkMember
    interfaces: tuple[Interface, ...]
    shares: Mapping[str, Mapping[str, AddressShare]]
    addresses: Mapping[str, IPv4Address]
    ports: Mapping[str, int]
    place: RouterHost

    def list_peers(self, own_key: str) -> Iterator[TunnelPeer]:
        keys, members = {own_key}, {self.me.id}
        for member in self.plan.members:
            key, address = member.public_key, self.addresses.get(member.id)
            if (
                not key
                or not _is_valid_key(key)
                or key in keys
                or member.id in members
                or member.via not in (None, self.me.id)
            ):
                continue
            ranges = self._list_allowed_ranges(member)
            if not ranges or (address and not is_in_networks(address, ranges)):
                continue
            keys.add(key)
            members.add(member.id)
            if address is None:
                yield TunnelPeer(member.id, key, None, ranges)
            else:
                yield TunnelPeer(
                    member.id,
                    key,
                    address,
                    ranges,
                    self._list_direct_endpoints(member),
                    self._find_relay(member),
                )

    def _list_allowed_ranges(self, member: NetworkMember) -> tuple[IPv4Network, ...]:
        """Return the addresses from which a peer may send: its own and those of its clients."""
        holders = [member.id, *(client.id for client in self.plan.members if client.via == member.id)]
        candidates = [
            network
            for holder in holders
            for interface in self.interfaces
            if (share := self.shares[holder].get(interface.key))
            for network in share.ranges
        ]
        if address := self.addresses.get(member.id):
            candidates.append(IPv4Network(address))
        own = [
            network
            for interface in self.interfaces
            for network in (*interface.ranges, *_list_gateway_networks(interface))
        ]
        own.append(self.place.outside.subnet)
        return tuple(
            collapse_addresses(network for network in candidates if not any(map(network.overlaps, own)))
        )

    def _list_direct_endpoints(self, member: NetworkMember) -> tuple[Endpoint, ...]:
        inside = (
            *UNROUTABLE,
            self.place.outside.subnet,
            *(interface.subnet for interface in self.interfaces),
        )
        return tuple(
            dict.fromkeys(
                endpoint for endpoint in member.endpoints if not is_in_networks(endpoint.host, inside)
            )
        )

    def _find_relay(self, member: NetworkMember) -> Endpoint | None:
        pair = {self.me.id, member.id}
        endpoints = (
            Endpoint(host=self.addresses[relay.by], port=self.ports[member.id])
            for relay in self.plan.relays
            if {relay.left, relay.right} == pair and relay.by in self.addresses and relay.by not in pair
        )
        return next(endpoints, None)

    def list_relay_paths(self, peers: set[str]) -> Iterator[RelayPath]:
        routers = peers & set(self.addresses)
        for relay in self.plan.relays:
            if relay.by == self.me.id and relay.left != relay.right and {relay.left, relay.right} <= routers:
                left, right = (
                    (self.addresses[member_id], self.ports[member_id])
                    for member_id in (relay.left, relay.right)
                )
                yield RelayPath(*left, *right)
                yield RelayPath(*right, *left)


def _is_valid_key(key: str) -> bool:
    """Say whether WireGuard reads a key. The last letter has two spare bits, and a key of zeros means none."""
    raw = base64.b64decode(key)
    return any(raw) and base64.b64encode(raw).decode() == key


def _list_gateway_networks(interface: Interface) -> list[IPv4Network]:
    return [IPv4Network(interface.bridge.gateway)] if interface.bridge else []


def _resolve_forwards(plan: NetworkPlan, interfaces: Iterable[Interface]) -> Iterator[AddressForward]:
    """Yield each old address with the last one of its holder, who may have moved several times."""
    named = {name.address for name in plan.names}
    steps = {forward.old: forward.new for forward in plan.forwards if forward.old not in named}
    for old, new in steps.items():
        last, passed = new, {old}
        while last in steps and last not in passed:
            passed.add(last)
            last = steps[last]
        for interface in interfaces:
            usable = (
                address in interface.subnet and address not in (*interface.reserved, interface.address)
                for address in (old, last)
            )
            if last not in passed and all(usable):
                yield AddressForward(old=old, new=last)
