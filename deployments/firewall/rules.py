"""The openings through which a deployment reaches its own published ports."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping
from ipaddress import IPv4Address, IPv4Network
from typing import Final

from node.firewall.rules.egress import Opening
from node.machine.rules.ports import PortRange

TOLD_MAX: Final = 256
_PORT: Final = re.compile(r"(?P<name>DMS_\w+)_PORT_[0-9]{1,5}=(?P<port>[0-9]{1,5})")


def machine_address(text: str) -> IPv4Address | None:
    """Return the address in a text, if a workload could reach a machine there."""
    try:
        found = IPv4Address(text)
    except ValueError:
        return None
    special = found.is_loopback or found.is_link_local or found.is_multicast or found.is_reserved
    return None if special or found.is_unspecified else found


def told_ports(environment: Iterable[str]) -> Iterator[tuple[str, int]]:
    """Yield host and port for each pair of `DMS_WEB_HOST` and `DMS_WEB_PORT_80` among variables `NAME=VALUE`."""
    listed = [item for item in environment if item.startswith("DMS_")]
    values = dict(item.partition("=")[::2] for item in listed)
    for match in filter(None, map(_PORT.fullmatch, listed)):
        if host := values.get(f"{match['name']}_HOST"):
            yield host.lower(), int(match["port"])


def told_openings(
    told: Iterable[tuple[str, int]], machines: Mapping[str, IPv4Address], public: PortRange
) -> list[Opening]:
    """Return the openings for ports on other sites.

    The guest's own site writes the variables, so they prove nothing. A host counts only if it is one of `machines`,
    and a port only in the range of public ports, where a machine has none of its own services.
    """
    found = sorted({(machines[host], port) for host, port in told if host in machines and port in public})
    return [Opening(IPv4Network(address), port) for address, port in found[:TOLD_MAX]]
