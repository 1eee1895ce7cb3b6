"""The members of the network: `node.network.membership` over libp2p, with a stream in each direction of a connection.

Each host probes others and passes on the claims that it hears. A claim about a member counts only with the member's
own proof.
"""

from __future__ import annotations

import base64
import functools
import json
import logging
import random
import time
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import Any

import trio

from capabilities.config.numbers import NUMBERS
from capabilities.key.rules.keys import InvalidKeyError, KeyType, PrivateKey, PublicKey
from node.network.buckets import KeyedTokenBuckets
from node.network.claims import MemberClaim, MemberState
from node.network.members import compute_member_state
from node.network.membership import MembershipProtocol
from node.network.messages import MemberMessage, MemberMessageKind, OutboundMemberMessage
from node.network.roster import Roster
from node.peers.rules.host_view import MemberRow
from workers.p2p.loop.connections.dialer import parse_peer_id
from workers.p2p.loop.connections.failures import LIBP2P_ERRORS, is_protocol_unsupported
from workers.p2p.loop.connections.links import LinkManager
from workers.p2p.loop.connections.streams import reset_stream
from workers.p2p.loop.host import HostComponents
from workers.p2p.loop.outside import WantedPeer
from workers.p2p.loop.storage import load_network_members, save_network_members
from workers.p2p.rules.framing import ReadAhead, prefix_with_length, read_prefixed_frame

logger = logging.getLogger(__name__)
PROTOCOL = "/nunet/members/0.0.1"
MESSAGE_MAX_BYTES = 262_144
# Checking this many claims takes about as long as a message without any.
RECEIVED_CLAIMS_PER_MESSAGE = 16
# Sending this many claims takes about as long as a message without any.
SENT_CLAIMS_PER_MESSAGE = 64
SIGNED = b"dms:member:"
# A banned peer still gets answers to these messages. Of all others only the claims about itself count.
SIGNS_OF_LIFE = frozenset({MemberMessageKind.PING, MemberMessageKind.ACK, MemberMessageKind.NACK})
# The sequence number of the ping that carries a goodbye. Probes count from 1.
GOODBYE = 0


def encode_claim_for_signing(claim: MemberClaim) -> bytes:
    """Return the part of a claim that the member itself signs. Only a claim that it leaves says so in these bytes."""
    leaves = ["left"] if claim.state is MemberState.LEFT else []
    return SIGNED + json.dumps([claim.id, claim.incarnation, claim.address, *leaves]).encode()


def sign_member_claim(key: PrivateKey, claim: MemberClaim) -> str:
    """Return a member's proof of its own claim."""
    return base64.b64encode(key.sign(encode_claim_for_signing(claim))).decode()


def is_claim_signed(claim: MemberClaim) -> bool:
    """Say whether a claim has a valid proof of its member, whose id is its key."""
    try:
        signature = base64.b64decode(claim.proof, validate=True)
        return PublicKey.from_peer_id(claim.id).verify(encode_claim_for_signing(claim), signature)
    except (InvalidKeyError, ValueError):
        return False


class MembershipService:
    """Runs the membership protocol on the libp2p host."""

    def __init__(
        self,
        parts: HostComponents,
        links: LinkManager,
        seed: bytes,
        address: str,
        members_path: Path | None = None,
    ) -> None:
        self._host, self._links = parts.host, links
        me = MemberClaim(links.own, int(time.time() * 1000), address=address)
        self._muted_until: dict[str, float] = {}
        self._members_path, now = members_path, trio.current_time()
        self._engine = MembershipProtocol(
            me,
            random.Random(),  # noqa: S311 - picks whom to ask, guards nothing
            now,
            roster=Roster(load_network_members(members_path, now, time.time()) if members_path else []),
            prove=functools.partial(sign_member_claim, PrivateKey(KeyType.Ed25519, seed)),
            proven=is_claim_signed,
            reached=self._is_reachable,
            kept=links.get_pinned_peers,
        )
        self.get_ban_remaining_s: Callable[[str], float] = lambda peer_id: 0.0
        self._in: dict[str, trio.CancelScope] = {}
        self._out: dict[str, Any] = {}
        self._locks: dict[str, trio.Lock] = {}
        self._goodbyes: dict[str, trio.Event] = {}
        self._paces = KeyedTokenBuckets(
            NUMBERS.member_messages_of_peer_per_s,
            NUMBERS.member_messages_of_peer_burst,
            NUMBERS.p2p_connections_max,
        )
        self._woken = trio.Event()
        self._sends, self._queue = trio.open_memory_channel[OutboundMemberMessage](1_000)
        parts.host.set_stream_handler(PROTOCOL, self.handle)
        links.add_connect_listener(self._on_connected)

    def wanted(self) -> list[WantedPeer]:
        """Return the members to connect to: all that are there, or in a large network a selection.

        A few that are gone are among them: a member that is back, or was cut off, may know no address that works.
        """
        members = self._engine.view.list_neighbours(trio.current_time())
        sought = (self._engine.roster.get(member_id) for member_id in self._engine.sought)
        members += [
            member for member in sought if member is not None and member.claim.state is MemberState.GONE
        ]
        return [WantedPeer(member.id, (member.claim.address,)) for member in members if member.claim.address]

    def count_present(self) -> int:
        """Return the number of members that are there."""
        return self._engine.roster.there

    @property
    def changes(self) -> int:
        """The number of times that a member came, left or changed its state."""
        return self._engine.roster.changes

    def build_rows(self) -> dict[str, MemberRow]:
        """Return for each member its state, since when, and the evidence for it."""
        now = trio.current_time()
        return {
            member.id: {
                "state": compute_member_state(
                    member, now, self._engine.pace, self._engine.knowledge.member_count
                ).value,
                "since_s": round(now - member.since, 1),
                "evidence": member.evidence,
                "seen_s": None if member.seen is None else round(now - member.seen, 1),
                "rtt_ms": None if member.rtt_s is None else round(member.rtt_s * 1000, 2),
            }
            for member in self._engine.roster
        }

    async def run(self) -> None:
        """Run the protocol, for ever."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._dispatch, nursery)
            if self._members_path:
                nursery.start_soon(self._save_members_forever, self._members_path)
            while True:
                now = trio.current_time()
                self._enqueue(self._engine.tick(now))
                for peer_id in self._engine.view.take_evicted():
                    nursery.start_soon(self._links.disconnect_member, peer_id)
                self._woken = trio.Event()
                with trio.move_on_at(max(self._engine.next_at, now + 0.01)):
                    await self._woken.wait()

    async def _save_members_forever(self, path: Path) -> None:
        """Store the members regularly, and once more at the end."""
        written = self._engine.knowledge.news
        try:
            while True:
                await trio.sleep(NUMBERS.member_save_s)
                if written != self._engine.knowledge.news:
                    written = self._engine.knowledge.news
                    rows = list(self._engine.roster)
                    await trio.to_thread.run_sync(
                        save_network_members, path, rows, trio.current_time(), time.time()
                    )
        finally:
            save_network_members(path, self._engine.roster, trio.current_time(), time.time())

    def announce_address(self, address: str) -> None:
        """Tell the other members this host's new address."""
        self._enqueue(self._engine.announce(trio.current_time(), address))
        self._woken.set()

    async def announce_leaving(self) -> None:
        """Tell some members that this host leaves, and wait until they have read it. The caller limits the time."""
        async with trio.open_nursery() as nursery:
            for send in self._engine.leave(trio.current_time()):
                nursery.start_soon(self._send_goodbye, send)

    async def _send_goodbye(self, send: OutboundMemberMessage) -> None:
        """Send a goodbye as a ping, and wait for its answer: a member drops unread bytes when the connection closes."""
        answered = self._goodbyes[send.to] = trio.Event()
        await self._send(
            replace(send, message=replace(send.message, kind=MemberMessageKind.PING, sequence=GOODBYE))
        )
        if send.to in self._out:
            await answered.wait()

    def _goodbye_done(self, peer_id: str) -> None:
        if (answered := self._goodbyes.pop(peer_id, None)) is not None:
            answered.set()

    async def handle(self, stream: Any) -> None:
        """Read the stream of a member until it ends, or until the member opens another one: it needs only one."""
        peer_id = str(stream.muxed_conn.peer_id)
        self._muted_until.pop(peer_id, None)
        before, only = self._in.get(peer_id), trio.CancelScope()
        if before is not None:
            before.cancel()
        self._in[peer_id] = only
        try:
            with only:
                await self._read_messages(stream, peer_id)
            if only.cancelled_caught:
                with trio.move_on_after(1.0):
                    await stream.reset()
        finally:
            if self._in.get(peer_id) is only:
                del self._in[peer_id]
                # A member that stops at the same time will not answer.
                self._goodbye_done(peer_id)

    async def _read_messages(self, stream: Any, peer_id: str) -> None:
        read = ReadAhead(stream.read).read
        try:
            while (data := await read_prefixed_frame(read, MESSAGE_MAX_BYTES)) is not None:
                message = MemberMessage.parse(json.loads(data))
                if message.kind is MemberMessageKind.ACK and message.sequence == GOODBYE:
                    self._goodbye_done(peer_id)
                await self._throttle(peer_id, 1 + len(message.claims) // RECEIVED_CLAIMS_PER_MESSAGE)
                if self.get_ban_remaining_s(peer_id) > 0:
                    # Its signs of life are still answered: otherwise others would be told that it is gone.
                    kind = message.kind if message.kind in SIGNS_OF_LIFE else MemberMessageKind.GOSSIP
                    own = tuple(claim for claim in message.claims if claim.id == peer_id)
                    message = replace(message, kind=kind, claims=own)
                    # Its table of members is ignored, so do not ask for it again.
                    self._engine.stop_joining(peer_id)
                responses = self._engine.receive(peer_id, message, trio.current_time())
                self._enqueue(responses)
                self._woken.set()
                # A question of a few bytes can lead to an answer with the whole table: charge the peer for that, too.
                claim_count = sum(len(send.message.claims) for send in responses)
                await self._throttle(peer_id, claim_count // SENT_CLAIMS_PER_MESSAGE)
        except (*LIBP2P_ERRORS, RecursionError) as error:
            logger.debug("a member's stream: %s", error)
            with trio.move_on_after(1.0):
                await stream.reset()

    async def _throttle(self, peer_id: str, messages: int) -> None:
        """Wait as long as the peer's rate requires for this number of messages."""
        if messages >= 1:
            await trio.sleep(self._paces.get_bucket(peer_id).spend(trio.current_time(), messages))

    def _is_reachable(self, peer_id: str) -> bool:
        muted = self._muted_until.get(peer_id, 0.0) > trio.current_time()
        return not muted and bool(self._links.connections(peer_id))

    def _on_connected(self, peer_id: str) -> None:
        self._muted_until.pop(peer_id, None)
        self._enqueue(self._engine.met(peer_id, trio.current_time()))

    def _enqueue(self, sends: list[OutboundMemberMessage]) -> None:
        for send in sends:
            try:
                self._sends.send_nowait(send)
            except trio.WouldBlock:
                logger.debug("too much to send to members; what is left out is sent again")
                return

    async def _dispatch(self, nursery: trio.Nursery) -> None:
        async for send in self._queue:
            nursery.start_soon(self._send, send)

    async def _send(self, send: OutboundMemberMessage) -> None:
        """Send one message to a connected member. `links` dials the others, and the protocol asks them again later."""
        peer_id = send.to or send.address
        if not self._links.connections(peer_id):
            self._forget_peer(peer_id)
            return
        lock = self._locks.setdefault(peer_id, trio.Lock())
        # Limit the answers that wait for a peer that asks and does not read.
        waiting = lock.statistics().tasks_waiting
        if (
            self._muted_until.get(peer_id, 0.0) > trio.current_time()
            or waiting >= NUMBERS.member_sends_waiting_max
        ):
            return
        async with lock:
            try:
                with trio.fail_after(NUMBERS.p2p_ping_timeout_s):
                    stream = self._out.get(peer_id)
                    if stream is None:
                        stream = await self._host.new_stream(parse_peer_id(peer_id), [PROTOCOL])
                        self._out[peer_id] = stream
                    await stream.write(prefix_with_length(json.dumps(send.message.document()).encode()))
            except LIBP2P_ERRORS as error:
                logger.debug("a message to the member %s: %s", peer_id, error)
                if (out := self._out.pop(peer_id, None)) is not None:
                    await reset_stream(out)
                if is_protocol_unsupported(error):
                    self._muted_until[peer_id] = trio.current_time() + NUMBERS.member_mute_s

    def _forget_peer(self, peer_id: str) -> None:
        """Forget the state of a peer that is not connected; it is greeted when it connects again."""
        self._engine.stop_joining(peer_id)
        for table in (self._out, self._locks, self._muted_until):
            table.pop(peer_id, None)
