"""Names in multiaddrs, resolved to the addresses at which this host can dial a peer.

A /dnsaddr name lists complete addresses, for any number of peers and transports.
"""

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


async def resolve_dial_addresses(resolver: Resolver, address: str, peer_id: str) -> list[Multiaddr]:
    """Return the addresses to dial for an address without its /p2p/, TCP first; ResolutionError when there are none."""
    if not address.startswith("/dns"):
        return [Multiaddr(address)]
    # After a timeout the resolver returns None.
    records = await resolver.resolve(Multiaddr(f"{address}/p2p/{peer_id}")) or []
    dialable: list[str] = []
    for record in records:
        targets = [record]
        if address.startswith("/dnsaddr/") and str(record).startswith("/dns/"):
            # The library resolves listed dns4 and dns6 names, but not these.
            with contextlib.suppress(ResolutionError):
                targets = await resolver.resolve(record)
        dialable += [str(target).partition("/p2p/")[0] for target in targets if _is_dialable(str(target))]
    if not dialable:
        raise ResolutionError(f"no address that can be dialled is known for {address}")
    # The owner of the name may list hundreds of addresses, also of other hosts.
    chosen = sorted(dict.fromkeys(dialable), key=lambda candidate: "/udp/" in candidate)[
        : NUMBERS.peer_addresses_max
    ]
    return [Multiaddr(candidate) for candidate in chosen]


def _is_dialable(address: str) -> bool:
    """Say whether this host supports the transport of an address, which must not begin with a name."""
    try:
        return multiaddr_check(address).startswith("/ip")
    except Refusal:
        return False
