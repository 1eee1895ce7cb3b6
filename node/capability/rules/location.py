"""Locations: continents, coordinates, and the public address on which other sites agree.

A single peer may report a wrong address, by mistake or on purpose. So several peers in different networks must report
the same one. Addresses that are not public count for nothing.
"""

from __future__ import annotations

import ipaddress
from collections import Counter
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from types import MappingProxyType
from typing import Any, Final

from capabilities.rules.hosts import is_public

# Latitude and longitude in degrees.
Coordinates = tuple[float, float]
# The largest error that coordinates may have. Less exact ones are not used.
COORDINATES_KM: Final = 100.0

CODES: Mapping[str, str] = MappingProxyType(
    {
        "AF": "Africa",
        "AN": "Antarctica",
        "AS": "Asia",
        "EU": "Europe",
        "NA": "North America",
        "OC": "Oceania",
        "SA": "South America",
    }
)
CONTINENTS = tuple(CODES.values())
_BY_WORD = {word.lower(): name for code, name in CODES.items() for word in (code, name)}


def continent_of(text: str) -> str:
    """Return the continent's name for a name or code, in any case. Other text is returned unchanged."""
    return _BY_WORD.get(text.strip().lower(), text)


def coordinates_read(told: Iterable[Any]) -> Coordinates:
    """Return latitude and longitude as numbers. Raises ValueError when they are not on earth."""
    latitude, longitude = told
    # Convert from text: a very long integer would raise OverflowError instead of ValueError.
    found = float(str(latitude)), float(str(longitude))
    if not (abs(found[0]) <= 90 and abs(found[1]) <= 180):
        raise ValueError(f"{found[0]}, {found[1]} is nowhere on earth")
    return found


# Length of the address prefix, in bits, by IP version. Machines with the same prefix may belong to one person.
NETWORK_BITS = {4: 24, 6: 48}
Address = ipaddress.IPv4Address | ipaddress.IPv6Address


@dataclass(frozen=True, slots=True)
class Observation:
    """An observation: `peer`, which has the address `at`, saw this site come from the address `seen`."""

    peer: str
    at: str
    seen: str


@dataclass(frozen=True, slots=True)
class Agreed:
    """An address on which peers agree. `observers`: the number of their networks."""

    address: str
    observers: int


def public(text: str) -> Address | None:
    """Return a public address; None when the text is a private address or none."""
    try:
        found = ipaddress.ip_address(text)
    except ValueError:
        return None
    mapped = found.ipv4_mapped if isinstance(found, ipaddress.IPv6Address) else None
    return (mapped or found) if is_public(text) else None


def network_of(text: str) -> str:
    """Return the network of an observer; empty when the text is no address."""
    try:
        found = ipaddress.ip_address(text)
    except ValueError:
        return ""
    return str(ipaddress.ip_network(f"{found}/{NETWORK_BITS[found.version]}", strict=False))


def agreed(observations: Iterable[Observation], least: int) -> Agreed | None:
    """Return the address that most observers saw, if there are at least `least` of them. None when two addresses tie.

    Each peer and each network counts once. A site may have an IPv4 and an IPv6 address; the one with more observers
    wins.
    """
    observers: dict[Address, dict[str, str]] = {}
    for one in sorted(observations, key=lambda one: (one.peer, one.at, one.seen)):
        seen, network = public(one.seen), network_of(one.at)
        if seen is not None and network:
            observers.setdefault(seen, {}).setdefault(one.peer, network)
    counts = Counter({seen: len(set(networks.values())) for seen, networks in observers.items()})
    for seen, count in sorted(counts.items(), key=lambda item: (-item[1], item[0].version)):
        if count < least:
            return None
        same = [one for one, number in counts.items() if number == count and one.version == seen.version]
        if len(same) == 1:
            return Agreed(str(seen), count)
    return None
