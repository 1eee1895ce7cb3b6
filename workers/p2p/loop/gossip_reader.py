"""Reads the gossip streams of peers, one packet after the other, no faster than the rate of each peer allows.

The library starts a task for each message, verifies it before it counts it, and writes refused messages to the log. So
one peer can use up the processor. Here a peer that sends too fast is read more slowly, and its own sending blocks. A
banned peer is not read at all. Sending too fast costs the peer points, and other peers still get their answers.
"""

import logging
from collections import Counter
from typing import Any, Protocol

import trio
from google.protobuf.message import DecodeError
from libp2p.exceptions import ParseError
from libp2p.host.exceptions import StreamFailure
from libp2p.io.exceptions import IncompleteReadError, MessageTooLarge
from libp2p.network.exceptions import SwarmException
from libp2p.pubsub.pb import rpc_pb2
from libp2p.pubsub.pubsub import Pubsub
from libp2p.pubsub.utils import maybe_consume_signed_record
from libp2p.pubsub.validators import signature_validator
from libp2p.utils.varint import read_varint_prefixed_bytes_limited

from capabilities.config.numbers import NUMBERS
from node.p2p.buckets import TokenBucket
from workers.p2p.loop.streams import LIBP2P_ERRORS, is_protocol_unsupported
from workers.p2p.rules import ReadAhead

logger = logging.getLogger(__name__)
# The cost of a packet that only says which messages a peer does not need (IDONTWANT): one follows each message.
UNWANTED_COSTS = 0.25


class GossipJudge(Protocol):
    """Judges what is read. `peer_id` is the peer that sends a message, not its author."""

    def admit_message(self, peer_id: str, topics: list[str], data: bytes) -> bool:
        """Say whether a message is accepted."""

    def penalize(self, peer_id: str, check: str) -> None:
        """Record a failed check of `node.p2p.admission` against a peer."""

    def get_ban_remaining_s(self, peer_id: str) -> float:
        """Return for how many more seconds a peer is banned."""


class PacedPubsub(Pubsub):  # type: ignore[misc]  # the library's types are loose
    """The library's pubsub with paced reading. It reads nothing before `watch` is called."""

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        self._watch: GossipJudge | None = None
        self._watching = trio.Event()
        self._paces: dict[str, TokenBucket] = {}
        self._streams: Counter[str] = Counter()

    def watch(self, watch: GossipJudge) -> None:
        """Begin to read; `watch` judges the messages."""
        self._watch = watch
        self._watching.set()

    def count_backlog(self, topic: str) -> int:
        """Return how many packets wait for the fastest peer of a topic. One slow peer must not hold up the others."""
        peers = self.peer_topics.get(topic, ())
        return min((len(self.peer_queues[peer]) for peer in peers if peer in self.peer_queues), default=0)

    async def stream_handler(self, stream: Any) -> None:
        """Read a peer's stream until it ends; reset it when the peer has too many."""
        peer_id = str(stream.muxed_conn.peer_id)
        self._streams[peer_id] += 1
        try:
            if self._streams[peer_id] <= NUMBERS.p2p_gossip_streams_of_peer:
                await self._watching.wait()
                await self.continuously_read_stream(stream)
        except IncompleteReadError:
            self._handle_dead_peer(stream.muxed_conn.peer_id)
        except LIBP2P_ERRORS as error:
            # The peer may still be there. Starting again now would end its own stream, and so on.
            logger.debug("a gossip stream of %s: %s", peer_id, error)
        finally:
            with trio.CancelScope(shield=True), trio.move_on_after(1.0):
                await stream.reset()
            self._streams[peer_id] -= 1
            if not self._streams[peer_id]:
                del self._streams[peer_id]
                if not self._is_peer_connected(stream.muxed_conn.peer_id):
                    # The rate limit stays while the peer is connected, so that a new stream does not reset it.
                    self._paces.pop(peer_id, None)
                    self._forget_all_subscriptions(stream.muxed_conn.peer_id)

    async def handle_dead_peer_queue(self) -> None:
        """Give up the stream to a peer when its connection has ended. A peer that is still connected gets a new one.

        The library keeps the stream if the peer has another connection by then. The peer has meanwhile forgotten this
        host's subscriptions, and would send it nothing until a write to the dead stream fails.
        """
        async with self.dead_peer_receive_channel as losses:
            self.event_handle_dead_peer_queue_started.set()
            async for peer in losses:
                connections = (
                    connection.muxed_conn for connection in self.host.get_network().get_connections(peer)
                )
                living = [connection for connection in connections if not connection.is_closed]
                if not living or (peer in self.peers and self.peers[peer].muxed_conn not in living):
                    self._handle_dead_peer(peer)

    async def _handle_new_peer(self, peer_id: Any) -> None:
        """Begin to gossip with a peer. Allow a new try after a slow negotiation, which the library would not make."""
        try:
            await super()._handle_new_peer(peer_id)
        except StreamFailure as error:
            if is_protocol_unsupported(error):
                raise
            raise SwarmException(f"{error}") from error

    def _forget_all_subscriptions(self, peer_id: Any) -> None:
        """Forget the subscriptions of a peer, but only when all of its own streams have ended.

        The library forgets them when the stream to the peer breaks. A new one replaces it, but the peer does not repeat
        its subscriptions, and would get no messages for as long as it is connected.
        """
        if self._streams.get(str(peer_id)):
            # Recent messages are sent again over the new stream.
            self._replayed_recent_topics.pop(peer_id, None)
        else:
            super()._forget_all_subscriptions(peer_id)

    async def continuously_read_stream(self, stream: Any) -> None:
        """Handle one packet after the other."""
        peer = stream.muxed_conn.peer_id
        peer_id, watch = str(peer), self._watch
        assert watch is not None  # noqa: S101 - for the type checker: `stream_handler` has waited
        pace = self._paces.setdefault(
            peer_id, TokenBucket(NUMBERS.p2p_gossip_read_per_s, NUMBERS.p2p_gossip_read_burst)
        )
        record, reader = b"", ReadAhead(stream.read)
        while self.manager.is_running:
            while (banned_s := watch.get_ban_remaining_s(peer_id)) > 0:
                await trio.sleep(min(banned_s, 1.0))
            try:
                read = await read_varint_prefixed_bytes_limited(reader, NUMBERS.p2p_gossip_read_max_bytes)
                rpc = rpc_pb2.RPC.FromString(read)
            except MessageTooLarge:
                watch.penalize(peer_id, "size")
                return
            except DecodeError, ParseError:
                watch.penalize(peer_id, "format")
                return
            for _ in range(max(1, len(rpc.publish))):
                wait_s = pace.spend(trio.current_time(), _compute_cost(rpc))
                if wait_s > 0:
                    watch.penalize(peer_id, "rate")
                    await trio.sleep(wait_s)
            # Every packet contains its sender's record, which rarely changes: verify it only then.
            if rpc.HasField("senderRecord") and rpc.senderRecord != record:
                if not maybe_consume_signed_record(rpc, self.host, peer):
                    continue
                record = rpc.senderRecord
            rpc.ClearField("senderRecord")
            await self._handle_packet(peer, rpc)

    async def _handle_packet(self, peer: Any, rpc: Any) -> None:
        for message in rpc.publish:
            await self.push_msg(peer, message)
        for subscription in rpc.subscriptions[: self.max_subscriptions_per_rpc]:
            self.handle_subscription(peer, subscription)
        if rpc.HasField("control"):
            self._trim_control(rpc.control)
            await self.router.handle_rpc(rpc, peer)
        # Other tasks run between two packets, however much one peer sends.
        await trio.lowlevel.checkpoint()

    def _trim_control(self, control: Any) -> None:
        """Remove control messages for other topics, and those above the limit of each kind."""
        for controls in (control.ihave, control.graft, control.prune):
            allowed = [message for message in controls if message.topicID in self.allowed_topics]
            del controls[:]
            controls.extend(allowed)
        for controls in (control.ihave, control.graft, control.prune, control.iwant, control.idontwant):
            del controls[NUMBERS.p2p_gossip_controls_max :]

    async def push_msg(self, msg_forwarder: Any, msg: Any) -> None:
        """Judge a message, and pass it on when it is accepted."""
        me, watch = self.host.get_id(), self._watch
        if msg_forwarder == me:
            # The library would verify the signature that it has just made.
            self._mark_msg_seen(msg)
            await self.router.publish(me, msg)
            return
        assert watch is not None  # noqa: S101 - for the type checker: `stream_handler` has waited
        peer_id, topics = str(msg_forwarder), list(msg.topicIDs)
        if not self._is_subscribed_to_msg(msg):
            watch.penalize(peer_id, "topic")
        elif watch.get_ban_remaining_s(peer_id) > 0 or self._is_msg_seen(msg):
            return
        elif not _has_valid_signature(msg):
            watch.penalize(peer_id, "signature")
        elif watch.admit_message(peer_id, topics, msg.data) and msg.from_id != me.to_bytes():
            self._mark_msg_seen(msg)
            self.notify_subscriptions(msg)
            await self.router.publish(msg_forwarder, msg)

    def _is_peer_connected(self, peer: Any) -> bool:
        return bool(self.host.get_network().get_connections(peer))


def _compute_cost(rpc: Any) -> float:
    """Return the cost of each message in a packet, or of the packet when it has none."""
    control = rpc.control
    more = (
        rpc.publish or rpc.subscriptions or control.ihave or control.iwant or control.graft or control.prune
    )
    return UNWANTED_COSTS if control.idontwant and not more else 1.0


def _has_valid_signature(message: Any) -> bool:
    try:
        return bool(signature_validator(message))
    except Exception:  # noqa: BLE001 - the library raises anything for an invalid key
        return False
