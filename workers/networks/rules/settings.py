"""Writes a router's configuration, including its DNS names and nftables rules, and reads the state of its links.

dnsmasq gives all askers the same answer. So one of them runs for each set of segments, on a port of its own.

The engine names interfaces as it likes, so the router puts the one in each bridge into a numbered group.
"""

import hashlib
import io
import tarfile
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from ipaddress import IPv4Address, IPv4Network, collapse_addresses
from typing import Final

from deployments.networks.rules.wire import DOMAIN, MTU, Endpoint, Link, Name, Way
from workers.networks.rules.layout import (
    Interface,
    RouterLayout,
    TunnelPeer,
    assign_stable_numbers,
    is_in_networks,
)

TUNNEL: Final = "wg0"
# A relayed datagram arrives at this port, because the relaying router does not know the receiver's own.
RELAYED_PORT: Final = 1023
OUTSIDE_GROUP: Final = 255
TCP_HEADERS: Final = 40
FROM_TUNNEL, TO_TUNNEL = f'iifname "{TUNNEL}"', f'oifname "{TUNNEL}"'
# The marks of packets that the router relays, and of those that it must not cut.
RELAYING, WHOLE = 1, 2
DNS: Final = "meta l4proto { tcp, udp } th dport 53"


BRIDGE_MTU: Final = 1500
# A relayed packet passes the tunnel with the headers of IPv4, UDP and WireGuard.
RELAYED_MTU: Final = MTU + 60
# A route with a locked MTU also lets the routers on a narrower path cut the encrypted datagrams.
OUTSIDE_MTU: Final = 1420
# The engine refuses to connect a bridge if the main table has a route into its subnet.
TABLE, WHOLE_TABLE = 100, 99
# This table keeps all addresses that have ever led into the tunnel. A peer may have sent a relayed datagram from one,
# and its session would follow that address into the machine's own network.
FORMER_TABLE: Final = 102
# The order in which the router asks the tables. The main one counts first without its default route.
TABLES: Final = (
    f"priority 99 fwmark {WHOLE} table {WHOLE_TABLE}",
    f"priority 100 table {TABLE}",
    "priority 101 table main suppress_prefixlength 0",
    f"priority 102 table {FORMER_TABLE}",
)
NOTHING: Final = "-"
ROUND_TRIP_MAX_MS: Final = 60_000

PORTS: Final = range(5300, 5556)
# A running dnsmasq keeps its upstream servers, so an internal view must never reuse the port of one that has any.
INTERNAL_PORTS: Final = range(5556, 5812)
# Beyond this number of combinations, an asker gets the names of the segment in which it asks.
COMBINED_MAX: Final = 32
NAME_MAX, LABEL_MAX = 253, 63

SegmentsByAddress = Mapping[IPv4Address, frozenset[str]]


def render_router_files(
    layout: RouterLayout, private_key: str, records: Sequence[Name], askers: SegmentsByAddress
) -> dict[str, str]:
    """Return the router's settings by file name."""
    views = build_dns_views(layout, askers)
    return {
        "key": f"{private_key}\n",
        "tunnel": f"{layout.place.port} {BRIDGE_MTU} {layout.place.outside.gateway} {OUTSIDE_GROUP}\n",
        "tables": _join_lines(TABLES),
        "bridges": _join_lines(_format_bridges(layout)),
        "rules": render_router_ruleset(layout, views),
        "routes": _join_lines(_format_routes(layout)),
        "announced": _join_lines(_format_announcements(layout)),
        "peers": _join_lines(map(_format_peer, layout.peers)),
        "views": _join_lines(map(_format_view, views)),
        "servers": render_servers_file(records),
        **{f"hosts.{view.port}": render_hosts_file(view, records) for view in views},
    }


def digest_router_files(settings: Mapping[str, str]) -> str:
    """Return the word by which a router says that it has these settings."""
    return hashlib.sha256(repr(sorted(settings.items())).encode()).hexdigest()[:16]


def pack_router_files(settings: Mapping[str, str]) -> bytes:
    """Return the settings and their digest as a tar archive. The name server cannot read the key."""
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w", format=tarfile.USTAR_FORMAT) as tar:
        for name, text in {**settings, "digest": f"{digest_router_files(settings)}\n"}.items():
            entry = tarfile.TarInfo(name)
            entry.mode, entry.size = 0o600 if name == "key" else 0o644, len(text.encode())
            tar.addfile(entry, io.BytesIO(text.encode()))
    return buffer.getvalue()


def _join_lines(lines: Iterable[str]) -> str:
    return "".join(f"{line}\n" for line in lines)


def _format_bridges(layout: RouterLayout) -> Iterator[str]:
    for interface in layout.interfaces:
        if interface.bridge:
            # A new router keeps the hardware address, which its neighbours remember for half a minute.
            hardware = f"02:42:{interface.address.packed.hex(':')}"
            group = get_interface_group(layout, interface)
            yield f"{interface.address} {interface.subnet.prefixlen} {group} {hardware} {interface.bridge.id}"


def _format_routes(layout: RouterLayout) -> Iterator[str]:
    """Yield the objects of `ip`, without a verb. The kernel answers ARP for whatever it routes into the tunnel."""
    yield f"route default via {layout.place.outside.gateway} mtu lock {OUTSIDE_MTU}"
    for interface in layout.interfaces:
        yield f"address {interface.address}/32 dev {TUNNEL}"
    into = f"dev {TUNNEL} table {TABLE}"
    routers = {IPv4Network(peer.address) for peer in layout.peers if peer.address}
    far = [network for peer in layout.peers for network in peer.ranges]
    old = [IPv4Network(forward.old) for forward in layout.forwards]
    for network in collapse_addresses([*far, *old]):
        yield f"route {network} dev {TUNNEL} table {WHOLE_TABLE}"
        yield f"route unreachable {network} table {FORMER_TABLE}"
        if network not in routers:
            yield f"route {network} {into} mtu lock {MTU}"
    for network in sorted(routers):
        yield f"route {network} {into} src {layout.address} mtu lock {RELAYED_MTU}"


def _format_announcements(layout: RouterLayout) -> Iterator[str]:
    """Yield the addresses that neighbours may still look for elsewhere, each after that of its bridge."""
    for interface in layout.interfaces:
        if interface.bridge:
            old = [forward.old for forward in layout.forwards if forward.old in interface.subnet]
            yield from (
                f"{interface.address} {address} {interface.bridge.id}"
                for address in (interface.address, *old)
            )


def _format_view(view: DnsView) -> str:
    """Return the view's port, and the file that lists its upstream servers."""
    # An internal view gets none, because forwarded queries could carry data out of the network.
    resolv_conf = "/dev/null" if view.scope.internal else "/etc/resolv.conf"
    return f"{view.port} {resolv_conf}"


def _format_peer(peer: TunnelPeer) -> str:
    relay, *direct = (
        f"{endpoint.host}:{endpoint.port}" if endpoint else NOTHING for endpoint in (peer.relay, *peer.direct)
    )
    return " ".join(
        [peer.tag, peer.key, str(peer.address or NOTHING), ",".join(map(str, peer.ranges)), relay, *direct]
    )


@dataclass(frozen=True)
class RouterStatus:
    """The last line of a router. `heard` has the endpoint and the round trip of each peer that answers, by its tag."""

    digest: str = ""
    fault: str = ""
    heard: Mapping[str, tuple[Endpoint, float | None]] = field(default_factory=dict)


def parse_router_status(line: str) -> RouterStatus:
    """Read `links DIGEST TAG,HOST:PORT,MILLISECONDS ..` or `failed DIGEST WORDS`. Anything else says nothing."""
    match line.split():
        case ["failed", loaded, *words]:
            return RouterStatus(loaded, " ".join(words) or "no reason was given")
        case ["links", loaded, *entries]:
            heard = {}
            for entry in entries:
                with suppress(ValueError):
                    tag, endpoint, round_trip = entry.split(",")
                    host, port = endpoint.split(":")
                    took = None if round_trip == NOTHING else float(f"{float(round_trip):.2g}")
                    if took is None or 0 <= took <= ROUND_TRIP_MAX_MS:
                        heard[tag] = (Endpoint(host=IPv4Address(host), port=int(port)), took)
            return RouterStatus(loaded, heard=heard)
    return RouterStatus()


def compute_peer_links(layout: RouterLayout, status: RouterStatus) -> tuple[Link, ...]:
    """Return the link to each peer."""
    tunnelled = [network for peer in layout.peers for network in peer.ranges]
    peer_links = []
    for peer in layout.peers:
        endpoint, round_trip = status.heard.get(peer.tag, (None, None))
        if endpoint is None:
            peer_links.append(Link(to=peer.member, way=Way.NONE))
        elif is_in_networks(endpoint.host, tunnelled):
            peer_links.append(Link(to=peer.member, way=Way.RELAYED, round_trip_ms=round_trip))
        else:
            # A proxy of the engine hides the sender behind its own address.
            seen_at = None if endpoint.host in layout.place.outside.subnet else endpoint
            peer_links.append(Link(to=peer.member, way=Way.DIRECT, seen_at=seen_at, round_trip_ms=round_trip))
    return tuple(peer_links)


@dataclass(frozen=True, order=True)
class DnsScope:
    """The names that an asker may resolve: those of its segments, and those of the internet unless it is `internal`."""

    segments: tuple[str, ...]
    internal: bool


@dataclass(frozen=True)
class DnsView:
    """The name server of a scope. A view without `askers` is the default for the addresses in its segment."""

    port: int
    scope: DnsScope
    askers: tuple[IPv4Address, ...] = ()


def build_dns_views(layout: RouterLayout, segments_by_asker: SegmentsByAddress) -> tuple[DnsView, ...]:
    """Return a view for each segment, and one for each combination in which a container or a client is."""
    keys, internal_keys = {interface.key for interface in layout.interfaces}, layout.place.internal_segments
    subnets = [interface.subnet for interface in layout.interfaces]
    defaults = [DnsScope((key,), key in internal_keys) for key in sorted(keys)]
    clients = _map_client_segments(layout)
    combined: dict[DnsScope, list[IPv4Address]] = defaultdict(list)
    for asker, segments in sorted({**segments_by_asker, **clients}.items()):
        # A client, such as a laptop, may send all its lookups here.
        internal = segments <= internal_keys and asker not in clients
        scope = DnsScope(tuple(sorted(segments & keys)), internal)
        if scope not in defaults and is_in_networks(asker, subnets):
            combined[scope].append(asker)
    scopes = sorted(combined)[:COMBINED_MAX] + defaults
    ports = _assign_ports(scopes)
    return tuple(DnsView(ports[scope], scope, tuple(combined[scope])) for scope in scopes)


def _assign_ports(scopes: Sequence[DnsScope]) -> dict[DnsScope, int]:
    ports = {}
    for internal, candidates in ((False, PORTS), (True, INTERNAL_PORTS)):
        by_name = {",".join(scope.segments): scope for scope in scopes if scope.internal == internal}
        for name, port in assign_stable_numbers(by_name, candidates).items():
            ports[by_name[name]] = port
    return ports


def _map_client_segments(layout: RouterLayout) -> SegmentsByAddress:
    segments_by_address: dict[IPv4Address, frozenset[str]] = {}
    for peer in layout.peers:
        if peer.address is None:
            keys = frozenset(
                interface.key
                for interface in layout.interfaces
                if any(map(interface.subnet.overlaps, peer.ranges))
            )
            segments_by_address |= {network.network_address: keys for network in peer.ranges}
    return segments_by_address


def render_hosts_file(view: DnsView, names: Iterable[Name]) -> str:
    """Return the hosts file of a view. A name that is in several of its segments leads into the first one."""
    first: dict[str, str] = {}
    lines = set()
    for record in sorted(
        (record for record in names if record.segment in view.scope.segments),
        key=lambda record: record.segment,
    ):
        if first.setdefault(record.name.lower(), record.segment) == record.segment:
            lines |= {f"{record.address} {spelling}\n" for spelling in _list_spellings(record.name)}
    return "".join(sorted(lines))


def render_servers_file(names: Iterable[Name]) -> str:
    """Return the rules that keep questions about the deployment's names in the router.

    Otherwise a question for an IPv6 address would go to the machine's name server, and wait for it. Longer names still
    go there: a service `app` must not hide `example.app`.
    """
    spellings = sorted({spelling for record in names for spelling in _list_spellings(record.name)})
    return "".join(f"server=/{spelling}/\nserver=/*.{spelling}/#\n" for spelling in spellings)


def _list_spellings(name: str) -> list[str]:
    both = (name.lower(), f"{name.lower()}.{DOMAIN}")
    return [
        spelling
        for spelling in both
        if len(spelling) <= NAME_MAX and all(0 < len(part) <= LABEL_MAX for part in spelling.split("."))
    ]


def get_interface_group(layout: RouterLayout, interface: Interface) -> int:
    """Return the group of the interface in an interface's bridge."""
    return layout.interfaces.index(interface) + 1


def render_router_ruleset(layout: RouterLayout, views: Sequence[DnsView]) -> str:
    """Return a script that replaces the router's table in one transaction."""
    chains = (
        ("early", "filter hook prerouting priority -300; policy accept", _build_early_rules(layout)),
        ("target", "nat hook prerouting priority -100; policy accept", _build_dnat_rules(layout, views)),
        ("input", "filter hook input priority 0; policy drop", _build_input_rules(layout)),
        ("forward", "filter hook forward priority 0; policy drop", _build_forward_rules(layout)),
        ("output", "filter hook output priority 0; policy drop", _build_output_rules(layout)),
        ("sender", "nat hook postrouting priority 100; policy accept", _build_snat_rules(layout)),
        ("late", "filter hook postrouting priority 300; policy accept", _build_late_rules(layout)),
    )
    lines = ["table inet dms", "delete table inet dms", "table inet dms {"]
    for name, kind, rules in chains:
        lines += [f"  chain {name} {{", f"    type {kind};", *(f"    {rule}" for rule in rules), "  }"]
    return "\n".join([*lines, "}", ""])


def _format_set(members: Iterable[IPv4Address | IPv4Network]) -> str:
    return "{ " + ", ".join(map(str, collapse_addresses(map(IPv4Network, members)))) + " }"


def _list_bridged(layout: RouterLayout) -> list[tuple[int, Interface]]:
    return [
        (get_interface_group(layout, interface), interface)
        for interface in layout.interfaces
        if interface.bridge
    ]


def _list_ingress_matches(layout: RouterLayout, interface: Interface) -> list[str]:
    """Return the matches for packets of a segment: out of the tunnel, and out of its bridge."""
    ingresses = (
        [FROM_TUNNEL, f"iifgroup {get_interface_group(layout, interface)}"]
        if interface.bridge
        else [FROM_TUNNEL]
    )
    return [f"{ingress} ip saddr {interface.subnet}" for ingress in ingresses]


def _build_early_rules(layout: RouterLayout) -> Iterator[str]:
    for relay_path in layout.passages:
        yield (
            f"{FROM_TUNNEL} ip saddr {relay_path.sender} ip daddr "
            f"{layout.address} udp dport {relay_path.receiver_port} notrack "
            f"ip daddr set {relay_path.receiver} udp sport set {relay_path.sender_port} udp dport set {RELAYED_PORT} "
            f"meta mark set {RELAYING} accept"
        )
    if layout.address:
        own = f"{FROM_TUNNEL} ip daddr {layout.address} udp dport {RELAYED_PORT}"
        yield f"{own} notrack udp dport set {layout.place.port} accept"
    # The bridges have a larger MTU than the routes into the tunnel. If a sender forbids to cut a large datagram, the
    # first one to each address would be lost. So it passes whole, and its encrypted form is cut.
    yield f"meta l4proto != tcp ip frag-off 0x4000 ip length > {MTU} meta mark set {WHOLE}"


def _build_dnat_rules(layout: RouterLayout, views: Sequence[DnsView]) -> Iterator[str]:
    for interface in layout.interfaces:
        moved = ", ".join(
            f"{forward.old} : {forward.new}" for forward in layout.forwards if forward.old in interface.subnet
        )
        for entrance in _list_ingress_matches(layout, interface):
            for view in views:
                askers = [address for address in view.askers if address in interface.subnet]
                if askers or (not view.askers and view.scope.segments == (interface.key,)):
                    who = f"{entrance} ip saddr {_format_set(askers)}" if askers else entrance
                    yield f"{who} ip daddr {interface.address} {DNS} dnat ip to {interface.address}:{view.port}"
            if moved:
                yield f"{entrance} dnat ip to ip daddr map {{ {moved} }}"


def _build_input_rules(layout: RouterLayout) -> Iterator[str]:
    yield 'iifname "lo" accept'
    # WireGuard answers wherever a peer's datagram seems to come from. So it takes none out of a bridge.
    for ingress in (f"iifgroup {OUTSIDE_GROUP}", FROM_TUNNEL):
        yield f"{ingress} udp dport {layout.place.port} accept"
    yield "ct state established,related accept"
    yield f"{FROM_TUNNEL} icmp type echo-request accept"
    for interface in layout.interfaces:
        for entrance in _list_ingress_matches(layout, interface):
            yield f"{entrance} ip daddr {interface.address} ct status dnat accept"
            yield f"{entrance} ip daddr {interface.address} icmp type echo-request accept"


def _build_forward_rules(layout: RouterLayout) -> Iterator[str]:
    max_segment_size = MTU - TCP_HEADERS
    yield f"tcp flags syn tcp option maxseg size > {max_segment_size} tcp option maxseg size set {max_segment_size}"
    yield f"{FROM_TUNNEL} {TO_TUNNEL} meta mark {RELAYING} accept"
    clients = [network for peer in layout.peers if peer.address is None for network in peer.ranges]
    if clients:
        # A connected computer only gets replies. Otherwise the containers and their lenders would reach its ports.
        yield f"ip daddr {_format_set(clients)} ct state new,invalid,untracked drop"
    for number, interface in _list_bridged(layout):
        inside, reserved = (
            f"ip saddr {interface.subnet} ip daddr {interface.subnet}",
            _format_set(interface.reserved),
        )
        if not layout.host:
            yield f"ip saddr {reserved} drop"
        yield f"iifgroup {number} {TO_TUNNEL} {inside} accept"
        yield f"oifgroup {number} ip daddr {interface.subnet} ct state established,related ct direction reply accept"
        yield f"ip daddr {reserved} drop"
        yield f"{FROM_TUNNEL} oifgroup {number} {inside} ip daddr {_format_set(interface.ranges)} accept"
        yield f"iifgroup {number} oifgroup {number} {inside} ct status dnat accept"
    for interface in layout.interfaces:
        if here := [network for network in clients if network.subnet_of(interface.subnet)]:
            yield f"{FROM_TUNNEL} {TO_TUNNEL} ip saddr {_format_set(here)} ip daddr {interface.subnet} accept"
            yield f"{FROM_TUNNEL} {TO_TUNNEL} ip saddr {interface.subnet} ip daddr {_format_set(here)} accept"


def _build_output_rules(layout: RouterLayout) -> Iterator[str]:
    yield "icmp type redirect drop"
    yield f'oifname {{ "lo", "{TUNNEL}" }} accept'
    yield f"oifgroup {OUTSIDE_GROUP} udp sport {layout.place.port} accept"
    # The engine asks the machine's name servers from within the container.
    yield f"ct direction original {DNS} accept"
    for number, interface in _list_bridged(layout):
        yield f"oifgroup {number} ip daddr {interface.subnet} accept"


def _build_snat_rules(layout: RouterLayout) -> Iterator[str]:
    for number, interface in _list_bridged(layout):
        # Other machines accept only addresses of the share. Hooks and the machine itself have other ones.
        yield (
            f"iifgroup {number} {TO_TUNNEL} ip saddr != "
            f"{_format_set(interface.ranges)} snat ip to {interface.address}"
        )
        # A neighbour would answer past the router, from an address that the sender has not asked.
        if any(is_in_networks(forward.new, interface.ranges) for forward in layout.forwards):
            yield f"iifgroup {number} oifgroup {number} snat ip to {interface.address}"


def _build_late_rules(layout: RouterLayout) -> Iterator[str]:
    if layout.passages:
        yield f"{TO_TUNNEL} meta mark {RELAYING} udp dport {RELAYED_PORT} ip saddr set {layout.address}"
