"""Connects the libp2p host to peers: resolves their names, and dials them with time limits and backoff.

After a failure the library refuses to dial a peer for a minute (its negative cache). When it dials several addresses
itself, it waits a quarter of a second even if the first one answers. So this module dials them one by one.

A /dnsaddr name lists complete addresses, for any number of peers and transports.

On a busy machine answers may have arrived but wait to be read. A host that takes this for silence closes good
connections and dials them again, which needs even more processor time.
"""

import contextlib
import functools
import logging
import math
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Any, Final, Protocol

import multiaddr
import trio
from libp2p.network.config import RetryConfig
from libp2p.peer.id import ID
from multiaddr import Multiaddr
from multiaddr.exceptions import ResolutionError

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from node.peers.rules.multiaddr import multiaddr_check
from workers.p2p.loop.backoff import Backoff
from workers.p2p.loop.host import HostComponents
from workers.p2p.loop.streams import (
    LIBP2P_ERRORS,
    SILENT,
    build_unreachable_error,
    can_open_tcp,
    classify_dial_failure,
    format_error_chain,
)

logger = logging.getLogger(__name__)
ADDRESS_TTL_S = 3_600
# The part of a connection's time limit that is left to find out why the connection failed.
EXPLAIN_PART = 0.25
# Return a peer by its name. Each message needs this, and decoding base58 takes as long as sending one.
parse_peer_id = functools.lru_cache(NUMBERS.score_peers_max)(ID.from_string)

STEP_S: Final = 0.25
LATE_S: Final = 0.05
# Between a question and its answer the loop takes at least this many turns, each as late as this task's.
TURNS: Final = 5
LONGEST: Final = 10.0


class LoadAwareTimeouts:
    """Extends time limits by the time in which this host did not run, which `run` measures."""

    def __init__(self) -> None:
        # The latest deadline of each scope.
        self._waiting: dict[trio.CancelScope, float] = {}
        self._late_at = -math.inf

    @contextmanager
    def move_on_after(self, seconds: float) -> Iterator[trio.CancelScope]:
        """Cancel the block after this many seconds of the host's own time, or `LONGEST` times as many in all."""
        with trio.move_on_after(seconds) as scope:
            self._waiting[scope] = trio.current_time() + LONGEST * seconds
            try:
                yield scope
            finally:
                del self._waiting[scope]

    @contextmanager
    def fail_after(self, seconds: float) -> Iterator[trio.CancelScope]:
        """Do the same as `move_on_after`, and raise TooSlowError after a cancellation."""
        with self.move_on_after(seconds) as scope:
            yield scope
        if scope.cancelled_caught:
            raise trio.TooSlowError

    def was_late_within(self, seconds: float = STEP_S) -> bool:
        """Say whether this host was too busy in the last seconds: then the silence of a peer proves nothing."""
        return trio.current_time() - self._late_at < seconds

    async def run(self) -> None:
        """Measure, for ever, how late this task gets its turn: the others wait as long."""
        while True:
            due = trio.current_time() + STEP_S
            await trio.sleep_until(due)
            late_s = trio.current_time() - due
            if late_s > LATE_S:
                self._late_at = trio.current_time()
            for scope, last in self._waiting.items():
                scope.deadline = min(last, scope.deadline + min(STEP_S + late_s, TURNS * late_s))


@dataclass(slots=True)
class PeerLink:
    """The state of one peer: when to dial it again, its round trip, and since when it is connected."""

    backoff: Backoff = field(
        default_factory=lambda: Backoff(NUMBERS.p2p_redial_backoff_s, NUMBERS.p2p_redial_backoff_max_s)
    )
    addresses: tuple[str, ...] = ()
    rtt_ms: float | None = None
    since: float = 0.0
    lock: trio.Lock = field(default_factory=trio.Lock)


class Dialer:
    """Connects to peers on request, and knows the open connections."""

    def __init__(self, parts: HostComponents) -> None:
        self._host, self._dht = parts.host, parts.dht
        self._network: Any = parts.host.get_network()
        self._network.retry_config = RetryConfig(max_retries=0)
        self._timeouts = LoadAwareTimeouts()
        self.links: dict[str, PeerLink] = {}
        self.own = str(parts.host.get_id())

    def get_link(self, peer_id: str) -> PeerLink:
        """Return the state of the peer."""
        return self.links.setdefault(peer_id, PeerLink())

    def connections(self, peer_id: str) -> list[Any]:
        """Return the open connections with a peer; none when `peer_id` is not valid, since others may have sent it."""
        try:
            connections = self._network.get_connections(parse_peer_id(peer_id))
        except ValueError:
            return []
        return [connection for connection in connections if not connection.is_closed]

    def list_connected_peers(self) -> list[str]:
        """Return the connected peers."""
        by_peer = self._network.get_connections_map().items()
        return [str(peer) for peer, conns in by_peer if any(not connection.is_closed for connection in conns)]

    def list_addresses(self, peer_id: str) -> list[str]:
        """Return the addresses at which a peer is connected."""
        addresses = []
        for connection in self.connections(peer_id):
            try:
                addresses += [
                    str(address).partition("/p2p/")[0] for address in connection.get_transport_addresses()
                ]
            except LIBP2P_ERRORS:
                continue
        return list(dict.fromkeys(addresses))

    def get_remote_ip(self, peer_id: str) -> str:
        """Return the IP address at the other end of a socket to the peer; empty if there is none."""
        for connection in self.connections(peer_id):
            with contextlib.suppress(*LIBP2P_ERRORS):
                # The addresses of a connection may be those that the peer has announced; its socket does not lie.
                if remote := connection.muxed_conn.get_remote_address():
                    return str(remote[0])
        return ""

    async def connect(
        self, peer_id: str, addresses: Sequence[str], *, timeout_s: float, explain: bool = True
    ) -> None:
        """Connect to the peer at the first address that works; Unreachable names the step that failed.

        `explain`: after a failure, test with a plain TCP connection whether anything answers there. This happens within
        the same time limit, because a caller waits.
        """
        if self.connections(peer_id):
            return
        link = self.get_link(peer_id)
        where = f"/p2p/{peer_id}"
        last_error: BaseException | None = None
        resolving = False
        ends_at, explain_s = trio.current_time() + timeout_s, timeout_s * EXPLAIN_PART
        if explain:
            timeout_s *= 1 - EXPLAIN_PART
        # No caller waits for connections that this host opens by itself, so they may take longer on a busy machine.
        limited = trio.move_on_after if explain else self._timeouts.move_on_after
        with limited(timeout_s) as dialling:
            # If another task dials the peer already, wait for it and check again.
            async with link.lock:
                if self.connections(peer_id):
                    return
                resolving = True
                candidates = await self._list_dial_addresses(peer_id, addresses)
                resolving = False
                if not candidates:
                    raise build_unreachable_error(
                        "resolve", where, "no address of it is known here", again=True
                    )
                for address in candidates:
                    try:
                        await self._dial(peer_id, address)
                    except LIBP2P_ERRORS as error:
                        last_error, where = error, f"{address}/p2p/{peer_id}"
                    else:
                        return
        if resolving:
            raise build_unreachable_error(
                "resolve", where, f"no address of it was found in {timeout_s:.1f} s", again=True
            )
        reason: BaseException | str = f"it took more than {timeout_s:.1f} s"
        if (
            last_error is not None
            and not dialling.cancelled_caught
            and not isinstance(last_error, trio.TooSlowError)
        ):
            reason = last_error
            if (step := classify_dial_failure(last_error)) != "connect":
                raise build_unreachable_error(step, where, reason, again=True)
        # On a busy machine the time may be over already: the test still gets its part.
        with trio.move_on_at(max(ends_at, trio.current_time() + explain_s)):
            if explain and await can_open_tcp(addresses):
                raise build_unreachable_error(
                    "tls", where, f"{SILENT}: {format_error_chain(reason)}", again=True
                )
        raise build_unreachable_error("connect", where, reason, again=True)

    async def _dial(self, peer_id: str, address: str) -> None:
        peer = parse_peer_id(peer_id)
        with self._timeouts.fail_after(NUMBERS.p2p_dial_timeout_s):
            resolved = await resolve_dial_addresses(self._network.dns_resolver, address, peer_id)
            for left, candidate in zip(range(len(resolved), 0, -1), resolved, strict=True):
                # A silent address must leave time for the next ones.
                left_s = trio.current_effective_deadline() - trio.current_time()
                try:
                    with self._timeouts.fail_after(max(0.0, left_s / left)):
                        self._network.unblock_peer(peer)
                        connection = await self._network.dial_addr(candidate, peer)
                        await connection.event_started.wait()
                except LIBP2P_ERRORS:
                    if left == 1:
                        raise
                else:
                    break
        self._host.get_peerstore().add_addrs(peer, [multiaddr.Multiaddr(address)], ADDRESS_TTL_S)

    async def _list_dial_addresses(self, peer_id: str, addresses: Sequence[str]) -> list[str]:
        """Return the addresses to dial, without their /p2p/; TCP first, which costs the library less than QUIC."""
        bare = [address.partition("/p2p/")[0] for address in addresses]
        bare = [address for address in bare if address] or [
            address.partition("/p2p/")[0] for address in self.get_link(peer_id).addresses
        ]
        if not any(bare):
            bare = await self._look_up_in_dht(peer_id)
        return sorted(
            (address for address in dict.fromkeys(bare) if address), key=lambda address: "/udp/" in address
        )

    async def _look_up_in_dht(self, peer_id: str) -> list[str]:
        """Return the peer's addresses from the DHT."""
        with trio.move_on_after(NUMBERS.peer_hello_timeout_s):
            try:
                peer_info = await self._dht.find_peer(parse_peer_id(peer_id))
            except LIBP2P_ERRORS:
                return []
            return [str(address).partition("/p2p/")[0] for address in peer_info.addrs] if peer_info else []
        return []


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
