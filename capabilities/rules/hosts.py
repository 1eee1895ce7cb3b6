"""Names and addresses of machines. Standard library only, because the launcher uses it."""

from __future__ import annotations

from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network, ip_address
from typing import Final

# Here Azure and Oracle give a machine its keys. Python before 3.11.10 takes both for public, and later ones the first.
CLOUD_HOSTS: Final = (IPv4Network("168.63.129.16/32"), IPv4Network("192.0.0.192/32"))
# A gateway translates these to the IPv4 address in their last 32 bits.
TRANSLATED: Final = IPv6Network("64:ff9b::/96")


def is_loopback_host(host: str) -> bool:
    """Say whether `host` is a loopback address or name: only this machine reaches a listener there."""
    try:
        return ip_address(host).is_loopback
    except ValueError:
        return host == "localhost" or host.endswith(".localhost")


def is_public(text: str) -> bool:
    """Say whether an address belongs to the public internet, also one that stands for an IPv4 address."""
    address = ip_address(text.partition("%")[0])
    if isinstance(address, IPv6Address):
        inner = address.ipv4_mapped or address.sixtofour
        if address in TRANSLATED:
            inner = IPv4Address(int(address) & 0xFFFFFFFF)
        address = inner or address
    return (
        address.is_global
        and not address.is_multicast
        and not any(address in network for network in CLOUD_HOSTS)
    )
