"""The openings through which a deployment reaches its own published ports."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from ipaddress import IPv4Address, IPv4Network
from typing import Final

from capabilities.rules.hosts import is_public
from node.firewall.rules.egress import Egress, FirewallOpening, Reach
from node.machine.rules.ports import PortRange

TOLD_MAX: Final = 256
# A guest chooses the hosts, and the lookup of each may take seconds.
LOOKUPS_MAX: Final = 16
_PORT: Final = re.compile(r"(?P<name>DMS_\w+)_PORT_(?P<inner>[0-9]{1,5})=(?P<port>[0-9]{1,5})")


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
) -> list[FirewallOpening]:
    """Return the openings for ports on other sites.

    The guest's own site writes the variables, so they prove nothing. A host counts only if it is one of `machines`,
    and a port only in the range of public ports, where a machine has none of its own services.
    """
    found = sorted({(machines[host], port) for host, port in told if host in machines and port in public})
    return [FirewallOpening(IPv4Network(address), port) for address, port in found[:TOLD_MAX]]


def detoured(environment: Sequence[str], egress: Egress, resolve: Callable[[str], list[str]]) -> list[str]:
    """Return the variables, with the name and the inner ports of each allocation whose public ones are closed.

    `$DMS_WEB_HOST:$DMS_WEB_PORT_80` then leads through the private network, which needs no opening.
    """
    values = dict(item.partition("=")[::2] for item in environment)
    told = [one for one in map(_PORT.fullmatch, environment) if one and f"{one['name']}_NAME" in values]
    host_of = {one["name"]: values.get(f"{one['name']}_HOST", "") for one in told}
    known = {host: resolve(host) for host in list(dict.fromkeys(host_of.values()))[:LOOKUPS_MAX]}
    closed = {
        one["name"]
        for one in told
        if not any(_passes(egress, text, int(one["port"])) for text in known.get(host_of[one["name"]], ()))
    }
    changed = {f"{name}_HOST": values[f"{name}_NAME"] for name in closed}
    changed |= {one[0].partition("=")[0]: one["inner"] for one in told if one["name"] in closed}
    names = (item.partition("=")[0] for item in environment)
    return [
        f"{name}={changed[name]}" if name in changed else item
        for name, item in zip(names, environment, strict=True)
    ]


def _passes(egress: Egress, host: str, port: int) -> bool:
    address = machine_address(host)
    if address is None:
        return False
    opened = any(address in one.addresses and one.port in (0, port) for one in egress.openings)
    return opened or (egress.reach is Reach.INTERNET and is_public(str(address)))
