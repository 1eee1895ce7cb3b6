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
from workers.network.router.rules.layout import Layout, numbered, within

PORTS: Final = range(5300, 5556)
# Beyond this number of combinations, an asker gets the names of the segment in which it asks.
COMBINED_MAX: Final = 32
NAME_MAX, LABEL_MAX = 253, 63

Views = Mapping[IPv4Address, frozenset[str]]


@dataclass(frozen=True)
class View:
    """The names of some segments. A view of one segment serves all there who are not `askers` of another view."""

    port: int
    segments: tuple[str, ...]
    askers: tuple[IPv4Address, ...] = ()


def views_of(layout: Layout, segments_by_asker: Views) -> tuple[View, ...]:
    """Return a view for each segment, and one for each combination in which a container or a client is."""
    keys = {interface.key for interface in layout.interfaces}
    combined: dict[tuple[str, ...], list[IPv4Address]] = defaultdict(list)
    for asker, segments in sorted({**segments_by_asker, **_of_clients(layout)}.items()):
        if len(segments & keys) > 1 and within(asker, (interface.subnet for interface in layout.interfaces)):
            combined[tuple(sorted(segments & keys))].append(asker)
    wanted = sorted(combined.items())[:COMBINED_MAX] + [((key,), []) for key in sorted(keys)]
    ports = numbered((",".join(segments) for segments, _ in wanted), PORTS)
    return tuple(View(ports[",".join(segments)], segments, tuple(askers)) for segments, askers in wanted)


def _of_clients(layout: Layout) -> Views:
    found: dict[IPv4Address, frozenset[str]] = {}
    for peer in layout.peers:
        if peer.address is None:
            keys = frozenset(
                interface.key
                for interface in layout.interfaces
                if any(map(interface.subnet.overlaps, peer.ranges))
            )
            found |= {network.network_address: keys for network in peer.ranges}
    return found


def hosts(view: View, names: Iterable[Name]) -> str:
    """Return the hosts file of a view. A name that is in several of its segments leads into the first one."""
    first: dict[str, str] = {}
    lines = set()
    for one in sorted((one for one in names if one.segment in view.segments), key=lambda one: one.segment):
        if first.setdefault(one.name.lower(), one.segment) == one.segment:
            lines |= {f"{one.address} {spelling}\n" for spelling in _spellings(one.name)}
    return "".join(sorted(lines))


def servers(names: Iterable[Name]) -> str:
    """Return the rules that keep questions about the deployment's names in the router.

    Otherwise a question for an IPv6 address would go to the machine's name server, and wait for it. Longer names still
    go there: a service `app` must not hide `example.app`.
    """
    spellings = sorted({spelling for one in names for spelling in _spellings(one.name)})
    return "".join(f"server=/{one}/\nserver=/*.{one}/#\n" for one in spellings)


def _spellings(name: str) -> list[str]:
    both = (name.lower(), f"{name.lower()}.{DOMAIN}")
    return [
        one
        for one in both
        if len(one) <= NAME_MAX and all(0 < len(part) <= LABEL_MAX for part in one.split("."))
    ]
