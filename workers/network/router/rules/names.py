"""Decides which names each asker gets from a router, and writes them for dnsmasq.

dnsmasq gives all askers the same answer. So one of them runs for each set of segments, on a port of its own.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from ipaddress import IPv4Address
from typing import Final

from deployments.access.subnet.rules.wire import DOMAIN, Name
from workers.network.router.rules.layout import RouterLayout, assign_stable_numbers, is_in_networks

PORTS: Final = range(5300, 5556)
# Beyond this number of combinations, an asker gets the names of the segment in which it asks.
COMBINED_MAX: Final = 32
NAME_MAX, LABEL_MAX = 253, 63

SegmentsByAddress = Mapping[IPv4Address, frozenset[str]]


@dataclass(frozen=True)
class DnsView:
    """The names of some segments. A view of one segment serves all there who are not `askers` of another view."""

    port: int
    segments: tuple[str, ...]
    askers: tuple[IPv4Address, ...] = ()


def build_dns_views(layout: RouterLayout, segments_by_asker: SegmentsByAddress) -> tuple[DnsView, ...]:
    """Return a view for each segment, and one for each combination in which a container or a client is."""
    keys = {interface.key for interface in layout.interfaces}
    combined: dict[tuple[str, ...], list[IPv4Address]] = defaultdict(list)
    for asker, segments in sorted({**segments_by_asker, **_map_client_segments(layout)}.items()):
        if len(segments & keys) > 1 and is_in_networks(
            asker, (interface.subnet for interface in layout.interfaces)
        ):
            combined[tuple(sorted(segments & keys))].append(asker)
    wanted = sorted(combined.items())[:COMBINED_MAX] + [((key,), []) for key in sorted(keys)]
    ports = assign_stable_numbers((",".join(segments) for segments, _ in wanted), PORTS)
    return tuple(DnsView(ports[",".join(segments)], segments, tuple(askers)) for segments, askers in wanted)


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
        (record for record in names if record.segment in view.segments), key=lambda record: record.segment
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
