"""Locations: continents, coordinates, and the public address on which other sites agree.

A single peer may report a wrong address, by mistake or on purpose. So several peers in different networks must report
the same one. Addresses that are not public count for nothing.
"""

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

CONTINENT_BY_CODE: Mapping[str, str] = MappingProxyType(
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
CONTINENTS = tuple(CONTINENT_BY_CODE.values())
_BY_WORD = {word.lower(): name for code, name in CONTINENT_BY_CODE.items() for word in (code, name)}


def normalize_continent(text: str) -> str:
    """Return the continent's name for a name or code, in any case. Other text is returned unchanged."""
    return _BY_WORD.get(text.strip().lower(), text)


def parse_coordinates(values: Iterable[Any]) -> Coordinates:
    """Return latitude and longitude as numbers. Raises ValueError when they are not on earth."""
    latitude, longitude = values
    # Convert from text: a very long integer would raise OverflowError instead of ValueError.
    coordinates = float(str(latitude)), float(str(longitude))
    if not (abs(coordinates[0]) <= 90 and abs(coordinates[1]) <= 180):
        raise ValueError(f"{coordinates[0]}, {coordinates[1]} is nowhere on earth")
    return coordinates


# Length of the address prefix, in bits, by IP version. Machines with the same prefix may belong to one person.
NETWORK_BITS = {4: 24, 6: 48}
Address = ipaddress.IPv4Address | ipaddress.IPv6Address


@dataclass(frozen=True, slots=True)
class AddressObservation:
    """An observation: `peer`, which has the address `at`, saw this site come from the address `seen`."""

    peer: str
    at: str
    seen: str


@dataclass(frozen=True, slots=True)
class AgreedAddress:
    """An address on which peers agree. `observers`: the number of their networks."""

    address: str
    observers: int


def parse_public_address(text: str) -> Address | None:
    """Return a public address; None when the text is a private address or none."""
    try:
        address = ipaddress.ip_address(text)
    except ValueError:
        return None
    mapped = address.ipv4_mapped if isinstance(address, ipaddress.IPv6Address) else None
    return (mapped or address) if is_public(text) else None


def compute_observer_network(text: str) -> str:
    """Return the network of an observer; empty when the text is no address."""
    try:
        address = ipaddress.ip_address(text)
    except ValueError:
        return ""
    return str(ipaddress.ip_network(f"{address}/{NETWORK_BITS[address.version]}", strict=False))


def find_agreed_address(
    observations: Iterable[AddressObservation], min_observers: int
) -> AgreedAddress | None:
    """Return the address that most observers saw, if there are at least `min_observers` of them.

    None when two addresses tie.

    Each peer and each network counts once. A site may have an IPv4 and an IPv6 address; the one with more observers
    wins.
    """
    observers: dict[Address, dict[str, str]] = {}
    for observation in sorted(
        observations, key=lambda observation: (observation.peer, observation.at, observation.seen)
    ):
        seen, network = parse_public_address(observation.seen), compute_observer_network(observation.at)
        if seen is not None and network:
            observers.setdefault(seen, {}).setdefault(observation.peer, network)
    counts = Counter({seen: len(set(networks.values())) for seen, networks in observers.items()})
    for seen, count in sorted(counts.items(), key=lambda item: (-item[1], item[0].version)):
        if count < min_observers:
            return None
        same = [
            address
            for address, number in counts.items()
            if number == count and address.version == seen.version
        ]
        if len(same) == 1:
            return AgreedAddress(str(seen), count)
    return None
