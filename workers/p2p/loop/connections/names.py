"""Names in multiaddrs, resolved to the addresses at which this host can dial a peer.

A /dnsaddr name lists complete addresses, for any number of peers and transports.
"""

from __future__ import annotations

import contextlib
from typing import Protocol

from multiaddr import Multiaddr
from multiaddr.exceptions import ResolutionError

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from node.peers.rules.multiaddr import multiaddr_check


class Resolver(Protocol):
    """Resolves names: the library's resolver, or another one in its place."""

    async def resolve(self, maddr: Multiaddr, options: dict[str, object] | None = None) -> list[Multiaddr]:
        """Return the addresses behind a multiaddr that begins with a name; only those of its peer, if it names one."""


async def ways_of(resolver: Resolver, address: str, peer_id: str) -> list[Multiaddr]:
    """Return the addresses to dial for an address without its /p2p/, TCP first; ResolutionError when there are none."""
    if not address.startswith("/dns"):
        return [Multiaddr(address)]
    # After a timeout the resolver returns None.
    listed = await resolver.resolve(Multiaddr(f"{address}/p2p/{peer_id}")) or []
    found: list[str] = []
    for one in listed:
        behind = [one]
        if address.startswith("/dnsaddr/") and str(one).startswith("/dns/"):
            # The library resolves listed dns4 and dns6 names, but not these.
            with contextlib.suppress(ResolutionError):
                behind = await resolver.resolve(one)
        found += [str(way).partition("/p2p/")[0] for way in behind if _dialled(str(way))]
    if not found:
        raise ResolutionError(f"no address that can be dialled is known for {address}")
    # The owner of the name may list hundreds of addresses, also of other hosts.
    ways = sorted(dict.fromkeys(found), key=lambda one: "/udp/" in one)[: NUMBERS.peer_addresses_max]
    return [Multiaddr(one) for one in ways]


def _dialled(way: str) -> bool:
    """Say whether this host supports the transport of an address, which must not begin with a name."""
    try:
        return multiaddr_check(way).startswith("/ip")
    except Refusal:
        return False
