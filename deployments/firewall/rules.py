"""The openings through which a deployment reaches its own published ports."""

import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from ipaddress import IPv4Address, IPv4Network
from typing import Final

from capabilities.rules.hosts import is_public
from capabilities.rules.variables import parse_variables
from node.firewall.rules.policy import Egress, FirewallOpening, Reach
from node.machines.rules.ports import PortRange

OPENINGS_MAX: Final = 256
# A guest chooses the hosts, and the lookup of each may take seconds.
LOOKUPS_MAX: Final = 16
_PORT: Final = re.compile(r"(?P<name>DMS_\w+)_PORT_(?P<inner>[0-9]{1,5})=(?P<port>[0-9]{1,5})")


def parse_machine_address(text: str) -> IPv4Address | None:
    """Return the address in a text, if a workload could reach a machine there."""
    try:
        address = IPv4Address(text)
    except ValueError:
        return None
    special = address.is_loopback or address.is_link_local or address.is_multicast or address.is_reserved
    return None if special or address.is_unspecified else address


def parse_advertised_ports(environment: Iterable[str]) -> Iterator[tuple[str, int]]:
    """Yield host and port for each pair of `DMS_WEB_HOST` and `DMS_WEB_PORT_80` among variables `NAME=VALUE`."""
    variables = [item for item in environment if item.startswith("DMS_")]
    values = parse_variables(variables)
    for match in filter(None, map(_PORT.fullmatch, variables)):
        if host := values.get(f"{match['name']}_HOST"):
            yield host.lower(), int(match["port"])


def build_remote_openings(
    advertised: Iterable[tuple[str, int]], machines: Mapping[str, IPv4Address], public: PortRange
) -> list[FirewallOpening]:
    """Return the openings for ports on other sites.

    The guest's own site writes the variables, so they prove nothing. A host counts only if it is one of `machines`,
    and a port only in the range of public ports, where a machine has none of its own services.
    """
    endpoints = sorted(
        {(machines[host], port) for host, port in advertised if host in machines and port in public}
    )
    return [FirewallOpening(IPv4Network(address), port) for address, port in endpoints[:OPENINGS_MAX]]


def reroute_blocked_ports(
    environment: Sequence[str], egress: Egress, resolve: Callable[[str], list[str]]
) -> list[str]:
    """Return the variables, with the name and the inner ports of each allocation whose public ones are closed.

    `$DMS_WEB_HOST:$DMS_WEB_PORT_80` then leads through the private network, which needs no opening.
    """
    values = parse_variables(environment)
    matches = [
        match for match in map(_PORT.fullmatch, environment) if match and f"{match['name']}_NAME" in values
    ]
    hosts = {match["name"]: values.get(f"{match['name']}_HOST", "") for match in matches}
    addresses_by_host = {host: resolve(host) for host in list(dict.fromkeys(hosts.values()))[:LOOKUPS_MAX]}
    closed = {
        match["name"]
        for match in matches
        if not any(
            _is_reachable(egress, text, int(match["port"]))
            for text in addresses_by_host.get(hosts[match["name"]], ())
        )
    }
    changed = {f"{name}_HOST": values[f"{name}_NAME"] for name in closed}
    changed |= {match[0].partition("=")[0]: match["inner"] for match in matches if match["name"] in closed}
    names = (item.partition("=")[0] for item in environment)
    return [
        f"{name}={changed[name]}" if name in changed else item
        for name, item in zip(names, environment, strict=True)
    ]


def _is_reachable(egress: Egress, host: str, port: int) -> bool:
    address = parse_machine_address(host)
    if address is None:
        return False
    opened = any(address in opening.addresses and opening.port in (0, port) for opening in egress.openings)
    return opened or (egress.reach is Reach.INTERNET and is_public(str(address)))
