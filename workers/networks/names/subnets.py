"""Chooses the subnet of a new network, and checks a subnet that an ensemble names against the machine's routes.

A subnet comes by chance from the private pool, so that it is likely to be free on a machine that joins later. Where the
pool is used up or the machine needs it, the engine's ranges serve. The engine tells them only by creating a network. So
the node lets it choose one range, and divides that among many networks.
"""

import os
import re
import secrets
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import lru_cache
from ipaddress import IPv4Address, IPv4Network
from pathlib import Path
from typing import Final

import psutil
from docker.errors import APIError, NotFound

from deployments.networks.rules.pool import PREFIX, read_private_pool
from workers.docker.engine import Engine, describe_api_error
from workers.docker.rules.documents import Network
from workers.executors.base import Cause, ExecutorError

POOL_VARIABLE = "DMS_DOCKER_SUBNETS"
POOL_DEFAULT = "10.213.0.0/16"
POOL_PREFIX = 24


# Unlike /proc/net/route, it has all tables. A VPN often keeps its routes in one of its own.
TABLES: Final = Path("/proc/net/fib_trie")
RESOLVERS: Final = (Path("/etc/resolv.conf"), Path("/run/systemd/resolve/resolv.conf"))
# A wider route is a way out, such as the two halves with which a VPN covers the default route.
WIDEST: Final = 8
_ADDRESS = r"\d{1,3}(?:\.\d{1,3}){3}"
_LEAF = re.compile(rf"\|-- ({_ADDRESS})\n((?: +/\d+ .*\n?)+)")
_SERVER = re.compile(rf"^nameserver\s+({_ADDRESS})\s*$", re.MULTILINE)


@lru_cache(maxsize=4_096)
def parse_ipv4_network(text: str) -> IPv4Network:
    """Return the network of an address with its prefix or mask. Each new network has all others read again."""
    return IPv4Network(text, strict=False)


def find_free_subnet(
    pool: IPv4Network, prefix: int, taken: Iterable[IPv4Network], *, begin: int = 0
) -> IPv4Network | None:
    """Return a network of prefix length `prefix` in `pool` that overlaps none of `taken`, or None.

    The search goes once around the pool, from the network with the number `begin`.
    """
    used, prefix = [network for network in taken if network.overlaps(pool)], max(prefix, pool.prefixlen)
    count, size = 1 << (prefix - pool.prefixlen), 1 << (pool.max_prefixlen - prefix)
    for number in range(begin, begin + count):
        subnet = IPv4Network((int(pool.network_address) + number % count * size, prefix))
        if not any(subnet.overlaps(network) for network in used):
            return subnet
    return None


def split_subnet(subnet: IPv4Network) -> tuple[str, str]:
    """Return the addresses that the engine gives out, and those that the node does."""
    engines, nodes = subnet.subnets()
    return str(engines), str(nodes)


def get_fallback_pool() -> IPv4Network:
    """Return the addresses that the node's owner has set aside, beyond those of the engine."""
    return IPv4Network(os.environ.get(POOL_VARIABLE) or POOL_DEFAULT)


def require_private_pool() -> IPv4Network:
    """Return the node's private pool. ExecutorError if its owner has named none that can serve."""
    try:
        return read_private_pool()
    except ValueError as error:
        raise ExecutorError(Cause.START_FAILED, str(error)) from error


class SubnetAllocator:
    """The free subnets of one engine.

    `create` makes a network wherever the engine likes, and returns its id. `needed` returns what the machine uses.
    """

    def __init__(
        self, engine: Engine, create: Callable[[], str], needed: Callable[[], list[IPv4Network]]
    ) -> None:
        self._needed = needed
        self._engine = engine
        self._create = create
        self._range: IPv4Network | None = None

    def find_free(
        self, refused: Iterable[IPv4Network], planned: IPv4Network | None = None
    ) -> IPv4Network | None:
        """Return a subnet that nothing has, if possible the `planned` one."""
        begin = secrets.randbits(24)
        networks = [
            subnet for network in self._engine.client().networks() for subnet in list_network_subnets(network)
        ]
        taken = [*refused, *networks, *list_interface_subnets()]
        if planned and not any(map(planned.overlaps, taken)):
            return planned
        # Only an engine knows the routes of another machine.
        if self._engine.is_local and (
            candidate := find_free_subnet(
                require_private_pool(), PREFIX, [*taken, *self._needed()], begin=begin
            )
        ):
            return candidate
        # The choice of a range holds while it has networks. Later a new route may lead there.
        in_use = self._range if self._range and any(map(self._range.overlaps, networks)) else None
        if in_use and (candidate := find_free_subnet(in_use, PREFIX, taken)):
            return candidate
        self._range = self._probe_engine_range()
        if self._range and (candidate := find_free_subnet(self._range, PREFIX, taken)):
            return candidate
        return find_free_subnet(get_fallback_pool(), POOL_PREFIX, taken, begin=begin)

    def _probe_engine_range(self) -> IPv4Network | None:
        """Return a free range; None if the engine has given out all of its own, which are about thirty."""
        client = self._engine.client()
        while True:
            try:
                network_id = self._create()
            except APIError as error:
                if "address pool" in describe_api_error(error):
                    return None
                raise
            with suppress(NotFound):  # the sweep may have removed it already
                subnets = list_network_subnets(client.inspect_network(network_id))
                client.remove_network(network_id)
                return next(iter(subnets), None)


def list_network_subnets(network: Network) -> list[IPv4Network]:
    """Return the IPv4 subnets of a network of the engine."""
    pools = (network.get("IPAM") or {}).get("Config") or ()
    return [parse_ipv4_network(pool["Subnet"]) for pool in pools if "." in str(pool.get("Subnet", ""))]


def list_interface_subnets() -> list[IPv4Network]:
    """Return the subnets of the machine's links."""
    entries = (entry for addresses in psutil.net_if_addrs().values() for entry in addresses)
    return [
        parse_ipv4_network(f"{entry.address}/{entry.netmask}")
        for entry in entries
        if entry.family.name == "AF_INET" and entry.netmask
    ]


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
    """Return why a guest may not choose the subnet, or "".

    The machine cannot know which private addresses lie behind its default route. Its owner can.
    """
    pool = get_fallback_pool()
    if subnet.subnet_of(pool) and subnet.prefixlen >= POOL_PREFIX:
        return ""
    return (
        f"guests may choose only a /{POOL_PREFIX} or less within {pool}, "
        f"which is this machine's {POOL_VARIABLE}"
    )
