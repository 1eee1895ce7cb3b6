"""The names under which a site is reached, and whether another machine can use them."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from urllib.parse import urlsplit

from capabilities.rules.hosts import is_loopback_host
from capabilities.rules.product import DMS
from node.peers.rules.multiaddr import is_multiaddr


@dataclass(frozen=True, slots=True)
class PublicNames:
    """The site's address, the `earlier` one that stays open, and the `domain` of its services. Each may be empty."""

    address: str = ""
    earlier: str = ""
    domain: str = ""

    @property
    def addresses(self) -> list[str]:
        """The addresses at which the site answers."""
        return [address for address in (self.address, self.earlier) if address]

    @property
    def hosts(self) -> list[str]:
        """The hosts of these addresses."""
        return [extract_address_host(address) for address in self.addresses]


def extract_address_host(address: str) -> str:
    """Return the host of a web address or a multiaddr as a Host header has it, without the port."""
    host = address.split("/")[2] if is_multiaddr(address) else urlsplit(address).hostname or ""
    return f"[{host}]" if ":" in host else host


def find_loopback_only_host(addresses: Iterable[str]) -> str:
    """Return the first host of these addresses if only this machine reaches all of them; otherwise nothing."""
    hosts = [extract_address_host(address) for address in addresses]
    return hosts[0] if hosts and all(is_loopback_host(host.strip("[]")) for host in hosts) else ""


def list_invitation_warnings(addresses: Iterable[str]) -> list[str]:
    """Return the warning about an invitation that names these addresses, if no other machine can use it."""
    host = find_loopback_only_host(addresses)
    warning = (
        f"the invitation points to {host}, so it works only on this machine. Give the site an address on the page "
        f"Settings or in DMS_PUBLIC_URL, put it behind a proxy or start it with `{DMS} up --bind 0.0.0.0`, "
        "and invite again"
    )
    return [warning] if host else []
