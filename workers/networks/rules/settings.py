"""Writes the files that `watch.sh` reads in the router, and reads the line in which it states its links."""

import hashlib
import io
import tarfile
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from ipaddress import IPv4Address, IPv4Network, collapse_addresses
from typing import Final

from deployments.networks.rules.wire import MTU, Endpoint, Link, Name, Way
from workers.networks.rules import names, packets
from workers.networks.rules.layout import RouterLayout, TunnelPeer, is_in_networks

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
    f"priority 99 fwmark {packets.WHOLE} table {WHOLE_TABLE}",
    f"priority 100 table {TABLE}",
    "priority 101 table main suppress_prefixlength 0",
    f"priority 102 table {FORMER_TABLE}",
)
NOTHING: Final = "-"
ROUND_TRIP_MAX_MS: Final = 60_000


def render_router_files(
    layout: RouterLayout, private_key: str, records: Sequence[Name], askers: names.SegmentsByAddress
) -> dict[str, str]:
    """Return the router's settings by file name."""
    views = names.build_dns_views(layout, askers)
    return {
        "key": f"{private_key}\n",
        "tunnel": f"{layout.place.port} {BRIDGE_MTU} {layout.place.outside.gateway} {packets.OUTSIDE_GROUP}\n",
        "tables": _join_lines(TABLES),
        "bridges": _join_lines(_format_bridges(layout)),
        "rules": packets.render_router_ruleset(layout, views),
        "routes": _join_lines(_format_routes(layout)),
        "announced": _join_lines(_format_announcements(layout)),
        "peers": _join_lines(map(_format_peer, layout.peers)),
        "views": _join_lines(map(_format_view, views)),
        "servers": names.render_servers_file(records),
        **{f"hosts.{view.port}": names.render_hosts_file(view, records) for view in views},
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
            group = packets.get_interface_group(layout, interface)
            yield f"{interface.address} {interface.subnet.prefixlen} {group} {hardware} {interface.bridge.id}"


def _format_routes(layout: RouterLayout) -> Iterator[str]:
    """Yield the objects of `ip`, without a verb. The kernel answers ARP for whatever it routes into the tunnel."""
    yield f"route default via {layout.place.outside.gateway} mtu lock {OUTSIDE_MTU}"
    for interface in layout.interfaces:
        yield f"address {interface.address}/32 dev {packets.TUNNEL}"
    into = f"dev {packets.TUNNEL} table {TABLE}"
    routers = {IPv4Network(peer.address) for peer in layout.peers if peer.address}
    far = [network for peer in layout.peers for network in peer.ranges]
    old = [IPv4Network(forward.old) for forward in layout.forwards]
    for network in collapse_addresses([*far, *old]):
        yield f"route {network} dev {packets.TUNNEL} table {WHOLE_TABLE}"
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


def _format_view(view: names.DnsView) -> str:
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
