"""Decides which names each asker gets from a router, and writes them for dnsmasq.

dnsmasq gives all askers the same answer. So one of them runs for each set of segments, on a port of its own.
"""

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from ipaddress import IPv4Address
from typing import Final

from deployments.networks.rules.wire import DOMAIN, Name
from workers.networks.rules.layout import RouterLayout, assign_stable_numbers, is_in_networks

PORTS: Final = range(5300, 5556)
# A running dnsmasq keeps its upstream servers, so an internal view must never reuse the port of one that has any.
INTERNAL_PORTS: Final = range(5556, 5812)
# Beyond this number of combinations, an asker gets the names of the segment in which it asks.
COMBINED_MAX: Final = 32
NAME_MAX, LABEL_MAX = 253, 63

SegmentsByAddress = Mapping[IPv4Address, frozenset[str]]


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
