"""Keeps the libp2p host connected to known sites and DHT neighbours: redials, pings, closes dead connections.

The library never dials a lost peer again by itself.

The library pings a peer over the connection with the most streams. That may be a dead one, where streams pile up.

https://github.com/libp2p/specs/blob/master/ping/ping.md
"""

import contextlib
import functools
import logging
import random
import time
from collections.abc import Callable, Sequence
from typing import Any

import trio
from libp2p.discovery.events.peerDiscovery import peerDiscovery
from libp2p.host.ping import ID as PING
from libp2p.host.ping import PING_LENGTH as PING_BYTES
from libp2p.io.utils import read_exactly
from libp2p.protocol_muxer.multiselect_communicator import MultiselectCommunicator

from capabilities.config.numbers import NUMBERS
from node.peers.rules.multiaddr import extract_peer_id
from workers.p2p.loop.dialer import ADDRESS_TTL_S, Dialer, PeerLink, parse_peer_id
from workers.p2p.loop.host import HostComponents
from workers.p2p.loop.outside import SiteCallbacks, WantedPeer
from workers.p2p.loop.streams import LIBP2P_ERRORS, build_unreachable_error, reset_stream

logger = logging.getLogger(__name__)


class Pinger:
    """Sends pings with `measure_rtt_ms`, and answers those of peers from its creation on."""

    def __init__(self, host: Any) -> None:
        self._host = host
        self._streams: dict[Any, Any] = {}
        host.set_stream_handler(PING, _echo_pings)

    async def measure_rtt_ms(self, connection: Any) -> float:
        """Return the round trip of a ping in ms. Without an answer the library's exception is raised."""
        open_stream = self._streams.pop(connection, None)
        if open_stream is not None:
            try:
                return await self._ping_once(connection, open_stream)
            except LIBP2P_ERRORS:
                # The peer may have closed the stream after a while without pings.
                pass
        stream = await connection.new_stream()
        try:
            communicator = MultiselectCommunicator(stream)
            await self._host.multiselect_client.select_one_of([PING], communicator)
        except BaseException:
            await reset_stream(stream)
            raise
        return await self._ping_once(connection, stream)

    async def _ping_once(self, connection: Any, stream: Any) -> float:
        try:
            started_at = time.perf_counter()
            await stream.write(random.randbytes(PING_BYTES))  # noqa: S311 - guards nothing
            await read_exactly(stream, PING_BYTES)
            took_ms = (time.perf_counter() - started_at) * 1000
        except BaseException:
            await reset_stream(stream)
            raise
        other, self._streams[connection] = self._streams.get(connection), stream
        if other is not None:
            await reset_stream(other)
        return took_ms

    def forget_closed(self) -> None:
        """Forget connections that have ended."""
        for connection in [candidate for candidate in self._streams if candidate.is_closed]:
            del self._streams[connection]


class LinkManager(Dialer):
    """Knows the peers that should be connected, and keeps them so."""

    def __init__(self, parts: HostComponents, calls: SiteCallbacks, bootstrap: Sequence[str]) -> None:
        super().__init__(parts)
        self._calls, self._pings = calls, Pinger(parts.host)
        self._bootstrap = [
            WantedPeer(extract_peer_id(address), (address,))
            for address in bootstrap
            if extract_peer_id(address)
        ]
        self._known: set[str] = set()
        self._wanted: dict[str, WantedPeer] = {}
        self._neighbours: list[WantedPeer] = []
        self._lookup_due = trio.Event()
        self._local: dict[str, WantedPeer] = {}
        # Slow or silent peers must not occupy threads that others need.
        self._greetings = trio.CapacityLimiter(NUMBERS.p2p_greetings_at_once)
        self.on_greeted: Callable[[str], None] = lambda peer_id: None
        self.get_ban_remaining_s: Callable[[str], float] = lambda peer_id: 0.0

    def watch_local_network(self) -> Callable[[], None]:
        """Connect to peers that mDNS finds in its own thread; call the returned function to stop that."""
        token = trio.lowlevel.current_trio_token()

        def on_discovered(info: Any) -> None:
            peer_id, addresses = str(info.peer_id), tuple(str(address) for address in info.addrs)
            with contextlib.suppress(trio.RunFinishedError):
                token.run_sync_soon(self._add_local_peer, peer_id, addresses)

        peerDiscovery.register_peer_discovered_handler(on_discovered)
        return functools.partial(peerDiscovery.unregister_peer_discovered_handler, on_discovered)

    def _add_local_peer(self, peer_id: str, addresses: tuple[str, ...]) -> None:
        if not addresses:
            return
        self._local[peer_id] = WantedPeer(peer_id, addresses)
        if len(self._local) > NUMBERS.p2p_wanted_max:
            # Forget the peer that was found first and is not connected.
            connected = {peer_id, *self.list_connected_peers()}
            del self._local[
                next((candidate for candidate in self._local if candidate not in connected), peer_id)
            ]

    def is_known_site(self, peer_id: str) -> bool:
        """Say whether the peer is a site that this one knows, not only a host in the network."""
        return peer_id in self._known

    def count_peers(self) -> int:
        """Return the number of peers that are known or connected."""
        return len(self._known.union(self.list_connected_peers()))

    async def run(self) -> None:
        """Keep the peers connected, for ever."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._timeouts.run)
            nursery.start_soon(self._refresh_wanted_forever)
            nursery.start_soon(self._find_neighbours_forever)
            nursery.start_soon(self._redial)
            nursery.start_soon(self._ping_all)

    async def _find_neighbours_forever(self) -> None:
        """Keep a list of this host's neighbours in the DHT, so that the network outlives its bootstrap peers."""
        while True:
            with trio.move_on_after(NUMBERS.p2p_lookup_s):
                await self._lookup_due.wait()
            self._lookup_due = trio.Event()
            self._neighbours = await self._dht.find_neighbours()
            await trio.sleep(NUMBERS.p2p_wanted_look_s)

    async def _refresh_wanted_forever(self) -> None:
        while True:
            known_sites = await trio.to_thread.run_sync(self._calls.wanted)
            connected = set(self.list_connected_peers())
            # There may be more known sites than places, and their order changes: prefer those that are connected.
            sites = sorted(known_sites, key=lambda candidate: candidate.peer_id not in connected)[
                : NUMBERS.p2p_wanted_max
            ]
            # Later entries win: the addresses of a site's own record count more than those in the DHT.
            everybody = (*self._local.values(), *self._neighbours, *self._bootstrap, *sites)
            wanted: dict[str, WantedPeer] = {}
            for candidate in everybody:
                if candidate.peer_id != self.own and (candidate.addresses or candidate.peer_id not in wanted):
                    wanted[candidate.peer_id] = candidate
            self._wanted = wanted
            self._known = {candidate.peer_id for candidate in known_sites}
            for candidate in sites:
                self.get_link(candidate.peer_id).addresses = candidate.addresses
            connected |= self._wanted.keys()
            for gone in [
                peer for peer, link in self.links.items() if peer not in connected and not link.lock.locked()
            ]:
                del self.links[gone]
            await trio.sleep(NUMBERS.p2p_wanted_look_s)

    async def _redial(self) -> None:
        limiter = trio.CapacityLimiter(NUMBERS.p2p_redials_at_first)
        connected_before: set[str] = set()
        async with trio.open_nursery() as nursery:
            while True:
                now = trio.current_time()
                self._adjust_dial_limit(limiter)
                connected = set(self.list_connected_peers())
                for peer_id in connected - connected_before:
                    self._record_connected(peer_id, now)
                    nursery.start_soon(self._greet_peer, peer_id)
                for peer_id in connected_before - connected:
                    self.get_link(peer_id).rtt_ms = None
                connected_before = connected
                for wanted in self._wanted.values():
                    if self.get_ban_remaining_s(wanted.peer_id) > 0:
                        continue
                    link = self.get_link(wanted.peer_id)
                    if wanted.peer_id in connected or link.lock.locked() or now < link.backoff.due_at:
                        continue
                    # Start no second try while this one waits for its turn.
                    link.backoff.due_at = now + ADDRESS_TTL_S
                    nursery.start_soon(self._redial_peer, wanted, link, limiter)
                await trio.sleep(NUMBERS.p2p_redial_s)

    def _adjust_dial_limit(self, limiter: trio.CapacityLimiter) -> None:
        """Dial only as many peers at once as this host can handle: late tries fail and must be repeated."""
        if self._timeouts.was_late_within():
            limiter.total_tokens = max(1, int(limiter.total_tokens) // 2)
        elif limiter.statistics().tasks_waiting:
            limiter.total_tokens = min(2 * int(limiter.total_tokens), NUMBERS.p2p_redials_at_once)
        else:
            limiter.total_tokens = NUMBERS.p2p_redials_at_first

    async def _redial_peer(self, wanted: WantedPeer, link: PeerLink, limiter: trio.CapacityLimiter) -> None:
        async with limiter:
            try:
                timeout_s = NUMBERS.p2p_dial_timeout_s
                await self.connect(wanted.peer_id, wanted.addresses, timeout_s=timeout_s, explain=False)
            except Exception as error:  # noqa: BLE001 - the library raises anything; the next try is the answer
                logger.debug("dialling %s again: %s", wanted.peer_id, error)
                link.backoff.record_failure(trio.current_time(), random.random())  # noqa: S311 - spreads load
            else:
                link.backoff.reset()

    def _record_connected(self, peer_id: str, now: float) -> None:
        link = self.get_link(peer_id)
        link.backoff.reset()
        link.since = now
        if peer_id in self._known or any(peer.peer_id == peer_id for peer in self._bootstrap):
            self._lookup_due.set()

    async def _greet_peer(self, peer_id: str) -> None:
        if self.get_ban_remaining_s(peer_id) > 0:
            return
        addresses = self.list_addresses(peer_id)
        await self._dht.add_peer(parse_peer_id(peer_id), skip_server_mode_check=True)
        if await trio.to_thread.run_sync(self._calls.met, peer_id, addresses, limiter=self._greetings):
            self.on_greeted(peer_id)

    async def _ping_all(self) -> None:
        while True:
            self._pings.forget_closed()
            async with trio.open_nursery() as nursery:
                for peer_id in self.list_connected_peers():
                    for connection in self.connections(peer_id):
                        nursery.start_soon(self._ping_one, peer_id, connection)
                    await trio.sleep(0)
            await trio.sleep(NUMBERS.p2p_ping_s)

    async def _ping_one(self, peer_id: str, connection: Any) -> None:
        link = self.get_link(peer_id)
        for _ in range(NUMBERS.p2p_ping_tries):
            # The peer's machine may be busy, so one silent ping proves nothing.
            try:
                with self._timeouts.fail_after(NUMBERS.p2p_ping_timeout_s):
                    link.rtt_ms = await self._pings.measure_rtt_ms(connection)
                # The peer's addresses may have arrived after the connection was opened.
                await self._dht.add_peer(parse_peer_id(peer_id), skip_server_mode_check=True)
            except Exception as error:  # noqa: BLE001 - after any fault the connection does not work
                logger.debug("no answer to a ping by %s: %s", peer_id, error)
                continue
            return
        if self._timeouts.was_late_within(NUMBERS.p2p_ping_timeout_s):
            return
        link.rtt_ms = None
        with contextlib.suppress(Exception), trio.move_on_after(1.0):
            await connection.close()

    async def ping(self, peer_id: str) -> float:
        """Return the round trip of a ping in ms; Unreachable when no connection answers."""
        last_error: BaseException = ConnectionError("it is not connected")
        connections = self.connections(peer_id)
        for connection in connections:
            try:
                with self._timeouts.fail_after(NUMBERS.p2p_ping_timeout_s / len(connections)):
                    return await self._pings.measure_rtt_ms(connection)
            except LIBP2P_ERRORS as error:
                last_error = error
        raise build_unreachable_error("answer", f"/p2p/{peer_id}", last_error, again=True)


async def _echo_pings(stream: Any) -> None:
    """Send back each ping, until none has come for a while."""
    while True:
        with trio.fail_after(NUMBERS.p2p_ping_kept_s):
            data = await read_exactly(stream, PING_BYTES)
            await stream.write(data)
