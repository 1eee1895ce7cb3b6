"""Keeps the libp2p host connected to known sites and members: dials them again, pings them, closes dead connections.

The library never dials a lost peer again by itself.
"""

from __future__ import annotations

import contextlib
import functools
import logging
import random
from collections.abc import Callable, Sequence
from typing import Any

import trio
from libp2p.discovery.events.peerDiscovery import peerDiscovery

from capabilities.config.numbers import NUMBERS
from node.peers.rules.multiaddr import extract_peer_id
from workers.p2p.loop.connections.dialer import KNOWN_S, Dialer, Link, is_relayed, named
from workers.p2p.loop.connections.failures import FAULTS, failed
from workers.p2p.loop.connections.pings import Pings
from workers.p2p.loop.connections.relays import relay_of
from workers.p2p.loop.host import Parts
from workers.p2p.loop.outside import Calls, Wanted

logger = logging.getLogger(__name__)


class Links(Dialer):
    """Knows the peers that should be connected, and keeps them so."""

    def __init__(self, parts: Parts, calls: Calls, bootstrap: Sequence[str]) -> None:
        super().__init__(parts)
        self._calls, self._pings = calls, Pings(parts.host)
        self._bootstrap = [Wanted(extract_peer_id(one), (one,)) for one in bootstrap if extract_peer_id(one)]
        self._known: set[str] = set()
        self._kept = {one.peer_id for one in self._bootstrap}
        self._looked = False
        self._local: dict[str, Wanted] = {}
        # Slow or silent peers must not occupy threads that others need.
        self._greetings = trio.CapacityLimiter(NUMBERS.p2p_greetings_at_once)
        self._on_met: list[Callable[[str], None]] = []
        self.members: Callable[[], Sequence[Wanted]] = tuple
        self.greeted: Callable[[str], None] = lambda peer_id: None
        self.banned_s: Callable[[str], float] = lambda peer_id: 0.0

    def watch_local_network(self) -> Callable[[], None]:
        """Connect to peers that mDNS finds in its own thread; call the returned function to stop that."""
        token = trio.lowlevel.current_trio_token()

        def found(info: Any) -> None:
            peer_id, addresses = str(info.peer_id), tuple(str(one) for one in info.addrs)
            with contextlib.suppress(trio.RunFinishedError):
                token.run_sync_soon(self._discovered, peer_id, addresses)

        peerDiscovery.register_peer_discovered_handler(found)
        return functools.partial(peerDiscovery.unregister_peer_discovered_handler, found)

    def _discovered(self, peer_id: str, addresses: tuple[str, ...]) -> None:
        if not addresses:
            return
        self._local[peer_id] = Wanted(peer_id, addresses)
        if len(self._local) > NUMBERS.p2p_wanted_max:
            # Forget the peer that was found first and is not connected.
            here = {peer_id, *self.connected()}
            del self._local[next((one for one in self._local if one not in here), peer_id)]

    def on_met(self, told: Callable[[str], None]) -> None:
        """Call `told` with each peer that has just connected."""
        self._on_met.append(told)

    def kept(self) -> frozenset[str]:
        """Return the peers that stay connected in any case: known sites, local ones, and those of the settings."""
        return frozenset(self._kept)

    def knows(self, peer_id: str) -> bool:
        """Say whether the peer is a site that this one knows, not only a member of the network."""
        return peer_id in self._known

    async def run(self) -> None:
        """Keep the peers connected, for ever."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._timeouts.run)
            nursery.start_soon(self._look)
            nursery.start_soon(self._redial)
            nursery.start_soon(self._ping_all)

    async def _look(self) -> None:
        while True:
            found = await trio.to_thread.run_sync(self._calls.wanted)
            here = set(self.connected())
            # There may be more known sites than places, and their order changes: prefer those that are connected.
            sites = sorted(found, key=lambda one: one.peer_id not in here)[: NUMBERS.p2p_wanted_max]
            # Later entries win: the addresses of a site's own record count more than those that members tell.
            everybody = (*self._local.values(), *self.members(), *self._bootstrap, *sites)
            wanted: dict[str, Wanted] = {}
            for one in everybody:
                if one.peer_id != self.own and (one.addresses or one.peer_id not in wanted):
                    wanted[one.peer_id] = one
            self._wanted = wanted
            self._known = {one.peer_id for one in found}
            self._kept = {one.peer_id for one in (*self._local.values(), *self._bootstrap, *sites)}
            for one in sites:
                self.link(one.peer_id).addresses = one.addresses
            self._give_way(here)
            here |= self._wanted.keys()
            for gone in [
                peer for peer, link in self.links.items() if peer not in here and not link.lock.locked()
            ]:
                del self.links[gone]
            await trio.sleep(NUMBERS.p2p_wanted_look_s)

    def _give_way(self, here: set[str]) -> None:
        """Give new members with a lower id some time to dial this host first: otherwise both dial at the same time.

        A host that has just started is not known to the others yet, so it dials all of them.
        """
        first_at = trio.current_time() + NUMBERS.p2p_give_way_s if self._looked else 0.0
        for peer_id in self._wanted.keys() - self._kept - self.links.keys() - here:
            self.link(peer_id).backoff.due_at = first_at if peer_id < self.own else 0.0
        self._looked = True

    async def _redial(self) -> None:
        limiter = trio.CapacityLimiter(NUMBERS.p2p_redials_at_first)
        known: set[str] = set()
        async with trio.open_nursery() as nursery:
            while True:
                now = trio.current_time()
                self._pace(limiter)
                here = set(self.connected())
                for peer_id in here - known:
                    self._came(peer_id, now)
                    nursery.start_soon(self._met, peer_id)
                for peer_id in known - here:
                    self.link(peer_id).rtt_ms = None
                known = here
                for wanted in self._wanted.values():
                    if self.banned_s(wanted.peer_id) > 0:
                        continue
                    link = self.link(wanted.peer_id)
                    if wanted.peer_id in here and not link.lock.locked() and now >= link.direct_at:
                        link.direct_at = now + self._direct_again_s(wanted.peer_id)
                        if not self.direct(wanted.peer_id):
                            nursery.start_soon(self._directly, wanted, link, limiter)
                        elif any(map(relay_of, self.addresses(wanted.peer_id))):
                            nursery.start_soon(self._leave_relay, wanted.peer_id)
                    if wanted.peer_id in here or link.lock.locked() or now < link.backoff.due_at:
                        continue
                    # Start no second try while this one waits for its turn.
                    link.backoff.due_at = now + KNOWN_S
                    nursery.start_soon(self._again, wanted, link, limiter)
                await trio.sleep(NUMBERS.p2p_redial_s)

    def _pace(self, limiter: trio.CapacityLimiter) -> None:
        """Dial only as many peers at once as this host can handle: late tries fail and must be repeated."""
        if self._timeouts.late_within():
            limiter.total_tokens = max(1, int(limiter.total_tokens) // 2)
        elif limiter.statistics().tasks_waiting:
            limiter.total_tokens = min(2 * int(limiter.total_tokens), NUMBERS.p2p_redials_at_once)
        else:
            limiter.total_tokens = NUMBERS.p2p_redials_at_first

    async def _again(self, wanted: Wanted, link: Link, limiter: trio.CapacityLimiter) -> None:
        async with limiter:
            try:
                timeout_s = NUMBERS.p2p_dial_timeout_s
                await self.connect(wanted.peer_id, wanted.addresses, timeout_s=timeout_s, explain=False)
            except Exception as fault:  # noqa: BLE001 - the library raises anything; the next try is the answer
                logger.debug("dialling %s again: %s", wanted.peer_id, fault)
                link.backoff.failure(trio.current_time(), random.random())  # noqa: S311 - spreads load
            else:
                link.backoff.success()

    async def _leave_relay(self, peer_id: str) -> None:
        """Close the relayed connections with a peer once a direct one answers.

        The peer may come back through the relay while `_directly` dials it again, and gossip would stay on that way.
        """
        found = self.connections(peer_id)
        try:
            relayed = [one for one in found if is_relayed(one)]
            direct = next(one for one in found if one not in relayed)
            with self._timeouts.fail_after(NUMBERS.p2p_ping_timeout_s):
                await self._pings.rtt_ms(direct)
                for connection in relayed:
                    await connection.close()
        except Exception as fault:  # noqa: BLE001 - the library raises anything; the next look tries again
            logger.debug("leaving the relay to %s: %s", peer_id, fault)

    def _came(self, peer_id: str, now: float) -> None:
        link = self.link(peer_id)
        link.backoff.success()
        link.since = now
        for told in self._on_met:
            told(peer_id)

    async def _met(self, peer_id: str) -> None:
        if self.banned_s(peer_id) > 0:
            return
        addresses = [one for one in self.addresses(peer_id) if not relay_of(one)]
        await self._dht.add_peer(named(peer_id), skip_server_mode_check=True)
        if await trio.to_thread.run_sync(self._calls.met, peer_id, addresses, limiter=self._greetings):
            self.greeted(peer_id)

    async def _ping_all(self) -> None:
        while True:
            self._pings.forget()
            async with trio.open_nursery() as nursery:
                for peer_id in self.connected():
                    for connection in self.connections(peer_id):
                        nursery.start_soon(self._ping_one, peer_id, connection)
                    await trio.sleep(0)
            await trio.sleep(NUMBERS.p2p_ping_s)

    async def _ping_one(self, peer_id: str, connection: Any) -> None:
        link = self.link(peer_id)
        for _ in range(NUMBERS.p2p_ping_tries):
            # The peer's machine may be busy, so one silent ping proves nothing.
            try:
                with self._timeouts.fail_after(NUMBERS.p2p_ping_timeout_s):
                    link.rtt_ms = await self._pings.rtt_ms(connection)
                # The peer's addresses may have arrived after the connection was opened.
                await self._dht.add_peer(named(peer_id), skip_server_mode_check=True)
            except Exception as fault:  # noqa: BLE001 - after any fault the connection does not work
                logger.debug("no answer to a ping by %s: %s", peer_id, fault)
                continue
            return
        if self._timeouts.late_within(NUMBERS.p2p_ping_timeout_s):
            return
        link.rtt_ms = None
        with contextlib.suppress(Exception), trio.move_on_after(1.0):
            await connection.close()

    async def ping(self, peer_id: str) -> float:
        """Return the round trip of a ping in ms; Unreachable when no connection answers."""
        last: BaseException = ConnectionError("it is not connected")
        found = self.connections(peer_id)
        for connection in found:
            try:
                with self._timeouts.fail_after(NUMBERS.p2p_ping_timeout_s / len(found)):
                    return await self._pings.rtt_ms(connection)
            except FAULTS as fault:
                last = fault
        raise failed("answer", f"/p2p/{peer_id}", last, again=True)

    async def let_go(self, peer_id: str) -> None:
        """Close the connections with a peer that is only a member; it connects again if it needs this host."""
        if peer_id in self._kept:
            return
        self._wanted.pop(peer_id, None)
        with trio.move_on_after(1.0):
            await self._close(named(peer_id))
