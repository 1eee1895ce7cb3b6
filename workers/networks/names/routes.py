"""Judges a subnet that an ensemble has chosen. A bridge takes its addresses away from the whole machine."""

import re
from collections.abc import Iterable
from contextlib import suppress
from ipaddress import IPv4Address, IPv4Network
from pathlib import Path
from typing import Final

from workers.networks.names.subnets import (
    POOL_PREFIX,
    POOL_VARIABLE,
    get_fallback_pool,
    list_interface_subnets,
    parse_ipv4_network,
)

# Unlike /proc/net/route, it has all tables. A VPN often keeps its routes in one of its own.
TABLES: Final = Path("/proc/net/fib_trie")
RESOLVERS: Final = (Path("/etc/resolv.conf"), Path("/run/systemd/resolve/resolv.conf"))
# A wider route is a way out, such as the two halves with which a VPN covers the default route.
WIDEST: Final = 8
_ADDRESS = r"\d{1,3}(?:\.\d{1,3}){3}"
_LEAF = re.compile(rf"\|-- ({_ADDRESS})\n((?: +/\d+ .*\n?)+)")
_SERVER = re.compile(rf"^nameserver\s+({_ADDRESS})\s*$", re.MULTILINE)


def parse_routing_tables(tables: str) -> list[IPv4Network]:
    """Return the destinations in the kernel's listing of its routing tables, except for the ways out."""
    return [
        parse_ipv4_network(f"{address}/{prefix}")
        for address, routes in _LEAF.findall(tables)
        for prefix in re.findall(r"/(\d+) ", routes)
        if int(prefix) >= WIDEST
    ]


def list_host_networks() -> list[IPv4Network]:
    """Return the addresses that this machine is known to need: its links, its routes and its name servers."""
    networks = list_interface_subnets()
    with suppress(OSError):
        networks += parse_routing_tables(TABLES.read_text())
    return [*networks, *map(IPv4Network, read_name_servers())]


def read_name_servers() -> list[IPv4Address]:
    """Return the machine's name servers, and those that its local one asks."""
    servers: list[IPv4Address] = []
    for file in RESOLVERS:
        with suppress(OSError, ValueError):
            servers += map(IPv4Address, _SERVER.findall(file.read_text()))
    return list(dict.fromkeys(servers))


def find_route_conflict(
    subnet: IPv4Network, needed: Iterable[IPv4Network], engine_subnets: Iterable[IPv4Network]
) -> IPv4Network | None:
    """Return a range of the machine that the subnet overlaps.

    The routes of the `engine_subnets` networks do not count.
    """
    bridges = list(engine_subnets)
    return next(
        (route for route in needed if route.overlaps(subnet) and not any(map(route.subnet_of, bridges))), None
    )


def describe_guest_subnet_problem(subnet: IPv4Network) -> str:
    """Return why another site may not choose the subnet, or "".

    The machine cannot know which private addresses lie behind its default route. Its owner can.
    """
    pool = get_fallback_pool()
    if subnet.subnet_of(pool) and subnet.prefixlen >= POOL_PREFIX:
        return ""
    return (
        f"other sites may choose only a /{POOL_PREFIX} or less within {pool}, "
        f"which is this machine's {POOL_VARIABLE}"
    )
