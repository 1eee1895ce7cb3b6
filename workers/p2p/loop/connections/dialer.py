"""Connects the libp2p host to peers: directly, or through a relay.

After a failure the library refuses to dial a peer for a minute (its negative cache). When it dials several addresses
itself, it waits a quarter of a second even if the first one answers. So this module dials them one by one.
"""

from __future__ import annotations

import contextlib
import functools
import logging
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Any

import multiaddr
import trio
from libp2p.network.config import RetryConfig
from libp2p.peer.id import ID

from capabilities.config.numbers import NUMBERS
from workers.p2p.loop.connections.backoff import Backoff
from workers.p2p.loop.connections.failures import FAULTS, SILENT, failed, opens, step_of, words
from workers.p2p.loop.connections.names import ways_of
from workers.p2p.loop.connections.relays import CIRCUIT, HOP, relay_of, through
from workers.p2p.loop.connections.timeouts import Timeouts
from workers.p2p.loop.host import Parts
from workers.p2p.loop.outside import Wanted

logger = logging.getLogger(__name__)
KNOWN_S = 3_600
# The part of a connection's time limit that is left to find out why the connection failed.
EXPLAIN_PART = 0.25
# Return a peer by its name. Each message needs this, and decoding base58 takes as long as sending one.
named = functools.lru_cache(NUMBERS.members_max)(ID.from_string)


@dataclass(slots=True)
class Link:
    """The state of one peer: when to dial it again, its round trip, and since when it is connected."""

    backoff: Backoff = field(
        default_factory=lambda: Backoff(NUMBERS.p2p_redial_backoff_s, NUMBERS.p2p_redial_backoff_max_s)
    )
    addresses: tuple[str, ...] = ()
    rtt_ms: float | None = None
    since: float = 0.0
    direct_at: float = 0.0
    lock: trio.Lock = field(default_factory=trio.Lock)


class Dialer:
    """Connects to peers on request, and knows the open connections."""

    def __init__(self, parts: Parts) -> None:
        self._host, self._dht = parts.host, parts.dht
        self._network: Any = parts.host.get_network()
        self._network.retry_config = RetryConfig(max_retries=0)
        self._timeouts = Timeouts()
        # The peers that this host keeps connected. Only these are asked to relay.
        self._wanted: dict[str, Wanted] = {}
        # Called with a peer that is still reached only through a relay.
        self.relayed: Callable[[str], None] = lambda peer_id: None
        self.links: dict[str, Link] = {}
        self.own = str(parts.host.get_id())

    def link(self, peer_id: str) -> Link:
        """Return the state of the peer."""
        return self.links.setdefault(peer_id, Link())

    def connections(self, peer_id: str) -> list[Any]:
        """Return the open connections with a peer; none when `peer_id` is not valid, since others may have sent it."""
        try:
            found = self._network.get_connections(named(peer_id))
        except ValueError:
            return []
        return [one for one in found if not one.is_closed]

    def connected(self) -> list[str]:
        """Return the connected peers."""
        found = self._network.get_connections_map().items()
        return [str(peer) for peer, conns in found if any(not one.is_closed for one in conns)]

    def addresses(self, peer_id: str) -> list[str]:
        """Return the addresses at which a peer is connected."""
        found = []
        for one in self.connections(peer_id):
            try:
                found += [_shown(str(address)) for address in one.get_transport_addresses()]
            except FAULTS:
                continue
        return list(dict.fromkeys(found))

    def source(self, peer_id: str) -> str:
        """Return the IP address at the other end of a socket to the peer; empty if only a relay connects the two."""
        for one in self.connections(peer_id):
            with contextlib.suppress(*FAULTS):
                # The addresses of a connection may be those that the peer has announced; its socket does not lie.
                if not is_relayed(one) and (remote := one.muxed_conn.get_remote_address()):
                    return str(remote[0])
        return ""

    def direct(self, peer_id: str) -> bool:
        """Say whether the peer is connected without a relay."""
        return any(not relay_of(one) for one in self.addresses(peer_id))

    async def connect(
        self, peer_id: str, addresses: Sequence[str], *, timeout_s: float, explain: bool = True
    ) -> None:
        """Connect to the peer at the first address that works; Unreachable names the step that failed.

        `explain`: after a failure, test with a plain TCP connection whether anything answers there. This happens within
        the same time limit, because a caller waits.
        """
        if self.connections(peer_id):
            return
        link = self.link(peer_id)
        where = f"/p2p/{peer_id}"
        last: BaseException | None = None
        looking = False
        ends_at, explain_s = trio.current_time() + timeout_s, timeout_s * EXPLAIN_PART
        if explain:
            timeout_s *= 1 - EXPLAIN_PART
        # No caller waits for connections that this host opens by itself, so they may take longer on a busy machine.
        limited = trio.move_on_after if explain else self._timeouts.move_on_after
        with limited(timeout_s):
            # If another task dials the peer already, wait for it and check again.
            async with link.lock:
                if self.connections(peer_id):
                    return
                relays = self._relays(peer_id)
                # A firewall may drop packets without an answer: keep half of the time for the relays.
                with limited(timeout_s / 2 if relays else timeout_s) as directly:
                    looking = True
                    ways = await self._ways(peer_id, addresses)
                    looking = False
                    for address in ways:
                        try:
                            await self._dial(peer_id, address)
                        except FAULTS as fault:
                            last = fault
                            where = f"{address}/p2p/{peer_id}"
                            continue
                        return
                if await self._through(relays, peer_id):
                    return
                if directly.cancelled_caught:
                    last = trio.TooSlowError()
                elif last is None:
                    raise failed("resolve", where, "no address of it is known here", again=True)
        if looking:
            raise failed("resolve", where, f"no address of it was found in {timeout_s:.1f} s", again=True)
        why: BaseException | str = f"it took more than {timeout_s:.1f} s"
        if last is not None and not isinstance(last, trio.TooSlowError):
            why = last
            if (step := step_of(last)) != "connect":
                raise failed(step, where, why, again=True)
        # On a busy machine the time may be over already: the test still gets its part.
        with trio.move_on_at(max(ends_at, trio.current_time() + explain_s)):
            if explain and await opens(addresses):
                raise failed("tls", where, f"{SILENT}: {words(why)}", again=True)
        raise failed("connect", where, why, again=True)

    def _relays(self, peer_id: str) -> list[str]:
        """Return the peers that could relay a connection to this one, the nearest first."""
        store = self._host.get_peerstore()
        found = [
            (self.link(one).rtt_ms or NUMBERS.p2p_ping_timeout_s * 1000, one)
            for one in self.connected()
            if one != peer_id and one in self._wanted and self.direct(one) and _carries(store, one)
        ]
        return [one for _, one in sorted(found)[: NUMBERS.p2p_relays_tried_max]]

    async def _through(self, relays: Sequence[str], peer_id: str) -> bool:
        """Connect to the peer through one of the relays; return whether that worked."""
        for relay in relays:
            try:
                with trio.fail_after(NUMBERS.p2p_relay_timeout_s):
                    await through(self._host, relay, peer_id)
            except Exception as fault:  # noqa: BLE001 - a relay sends anything, and the next one may work
                logger.debug("%s through %s: %s", peer_id, relay, fault)
                continue
            self.link(peer_id).direct_at = trio.current_time() + self._direct_again_s(peer_id)
            return True
        return False

    def _direct_again_s(self, peer_id: str) -> float:
        """Return the pause before a direct try. Two peers differ in it, or each would close the other's connection."""
        return NUMBERS.p2p_direct_again_s * (1 if self.own < peer_id else 2)

    async def _directly(self, wanted: Wanted, link: Link, limiter: trio.CapacityLimiter) -> None:
        """Try to connect directly to a peer that is connected through a relay."""
        async with limiter, link.lock:
            for address in await self._ways(wanted.peer_id, wanted.addresses):
                try:
                    await self._dial(wanted.peer_id, address)
                    # Gossip keeps using the first connection, so close all of them and dial the address that works.
                    await self._close(named(wanted.peer_id))
                    await self._dial(wanted.peer_id, address)
                except Exception as fault:  # noqa: BLE001 - the address comes from others, and no caller waits
                    logger.debug("%s without a relay: %s", wanted.peer_id, fault)
                    continue
                return
        self.relayed(wanted.peer_id)

    async def _dial(self, peer_id: str, address: str) -> None:
        peer = named(peer_id)
        with self._timeouts.fail_after(NUMBERS.p2p_dial_timeout_s):
            found = await ways_of(self._network.dns_resolver, address, peer_id)
            for left, way in zip(range(len(found), 0, -1), found, strict=True):
                # A silent address must leave time for the next ones.
                left_s = trio.current_effective_deadline() - trio.current_time()
                try:
                    with self._timeouts.fail_after(max(0.0, left_s / left)):
                        self._network.unblock_peer(peer)
                        connection = await self._network.dial_addr(way, peer)
                        await connection.event_started.wait()
                except FAULTS:
                    if left == 1:
                        raise
                else:
                    break
        self._host.get_peerstore().add_addrs(peer, [multiaddr.Multiaddr(address)], KNOWN_S)

    async def _ways(self, peer_id: str, addresses: Sequence[str]) -> list[str]:
        """Return the addresses to dial, without their /p2p/; TCP first, which costs the library less than QUIC."""
        bare = [one.partition("/p2p/")[0] for one in addresses]
        bare = [one for one in bare if one] or [
            one.partition("/p2p/")[0] for one in self.link(peer_id).addresses
        ]
        if not any(bare):
            bare = await self._looked_up(peer_id)
        return sorted((one for one in dict.fromkeys(bare) if one), key=lambda one: "/udp/" in one)

    async def _looked_up(self, peer_id: str) -> list[str]:
        """Return the peer's addresses from the DHT."""
        with trio.move_on_after(NUMBERS.peer_hello_timeout_s):
            try:
                found = await self._dht.find_peer(named(peer_id))
            except FAULTS:
                return []
            return [str(one).partition("/p2p/")[0] for one in found.addrs] if found else []
        return []

    async def _close(self, peer: ID) -> None:
        """Close the connections with a peer. The library's way would also forget one that opens meanwhile."""
        for connection in list(self._network.get_connections(peer)):
            try:
                await connection.close()
            except FAULTS as fault:
                logger.debug("closing %s: %s", peer, fault)


def is_relayed(connection: Any) -> bool:
    """Say whether a connection leads through a relay."""
    return any(relay_of(str(address)) for address in connection.get_transport_addresses())


def _shown(address: str) -> str:
    """Return an address without the peer's id at its end, but with that of a relay."""
    before, found, _ = address.partition(CIRCUIT)
    return before + found if found else address.partition("/p2p/")[0]


def _carries(store: Any, peer_id: str) -> bool:
    """Say whether a peer has announced that it relays connections."""
    try:
        return bool(store.supports_protocols(named(peer_id), [HOP]))
    except FAULTS:
        return False
