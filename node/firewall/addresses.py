"""Asks this machine about addresses: its own, those of its routers, and those that a name of its own site means."""

import socket
from ipaddress import IPv4Address, ip_address
from pathlib import Path
from typing import Final

import psutil
from django.core.cache import cache

KEPT_S: Final = 300
ROUTES: Final = Path("/proc/thread-self/net/route")


def is_local_interface_address(address: IPv4Address) -> bool:
    """Say whether an interface of this machine has the address."""
    return any(
        entry.address == str(address) for entries in psutil.net_if_addrs().values() for entry in entries
    )


def list_gateways() -> set[IPv4Address]:
    """Return the gateways in this machine's table of routes."""
    try:
        lines = ROUTES.read_text().splitlines()[1:]
    except OSError:
        return set()
    return {IPv4Address(socket.ntohl(number)) for line in lines if (number := int(line.split()[2], 16))}


def resolve_host_cached(host: str) -> list[str]:
    """Return the IPv4 addresses of a host; none if its name does not resolve. A start seldom waits for the lookup."""
    try:
        return [str(ip_address(host))]
    except ValueError:
        return (
            list(cache.get_or_set(f"firewall.host.{host}", lambda: _resolve_host(host), KEPT_S) or ())
            if host
            else []
        )


def _resolve_host(host: str) -> list[str]:
    try:
        return socket.gethostbyname_ex(host)[2]
    except OSError, UnicodeError:
        return []
