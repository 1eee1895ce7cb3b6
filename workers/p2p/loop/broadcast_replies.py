"""Replies to broadcasts: those gathered for the site's users, and those sent to other sites."""

import contextlib
import logging
import random
from collections import Counter
from collections.abc import Callable

import trio

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from node.actors.rules.envelope import Envelope, EnvelopeError
from node.actors.rules.handle import ROOT_INBOX
from node.p2p.buckets import TokenBucket
from workers.p2p.control import BODY_MAX_BYTES
from workers.p2p.loop.actor_protocol import ActorProtocol
from workers.p2p.loop.gossip import Gossip


class ReplyCollector:
    """Publishes broadcasts of this site's users and collects replies.

    `count_peers`: returns how many peers may reply.
    """

    def __init__(self, messages: ActorProtocol, gossip: Gossip, count_peers: Callable[[], int]) -> None:
        self._messages, self._gossip, self._count_peers = messages, gossip, count_peers
        # Peers blame this host for a flood of messages, whoever has signed them.
        self._pace = TokenBucket(NUMBERS.gossip_author_per_s, NUMBERS.gossip_author_burst)

    async def gather(self, envelope: bytes, timeout_s: float) -> bytes:
        """Publish a broadcast; return a JSON list with one reply of each host, when all have replied or time is up."""
        request, replies, left = Envelope.parse(envelope), dict[str, bytes](), BODY_MAX_BYTES - 2
        if not self._count_peers():
            return b"[]"
        if not self._pace.take(trio.current_time()):
            raise Refusal("busy", "the users of this site send too many broadcasts", status=429)
        inbox = request.sender.inbox or ROOT_INBOX
        with (
            self._messages.expect_responses(
                "", request.reply_to, inbox, NUMBERS.p2p_gossip_replies_of_all
            ) as responses,
            trio.move_on_after(timeout_s),
        ):
            await self._gossip.publish(request.topic, envelope)
            while len(replies) < self._count_peers():
                data = await responses.receive()
                with contextlib.suppress(EnvelopeError):
                    host = Envelope.parse(data).sender.host
                    if host not in replies and len(data) < left:
                        replies[host] = data
                        left -= len(data) + 1
        return b"[" + b",".join(replies.values()) + b"]"


logger = logging.getLogger(__name__)


class ReplySender:
    """Sends replies to broadcasts, a few per second in all. In a large network only some sites reply, by lot.

    `count_peers`: returns the size of the network; `counts`: counts replies that are left out, as `unanswered`.
    """

    def __init__(
        self, messages: ActorProtocol, count_peers: Callable[[], int], counts: Counter[tuple[str, str]]
    ) -> None:
        self._messages, self._count_peers, self._counts = messages, count_peers, counts
        self._pace = TokenBucket(NUMBERS.p2p_gossip_replies_per_s, NUMBERS.p2p_gossip_replies_burst)

    async def send(self, peer_id: str, reply: bytes) -> None:
        """Send a reply to the peer, or leave it out. Never raises."""
        drawn = random.random() * self._count_peers() < NUMBERS.p2p_gossip_replies_of_all  # noqa: S311 - spreads load
        if not drawn or not self._pace.take(trio.current_time()):
            self._counts["", "unanswered"] += 1
            return
        timeout_s, connect_s = NUMBERS.p2p_message_timeout_s, NUMBERS.peer_connect_timeout_s
        try:
            await self._messages.send_envelope(peer_id, [], reply, "send", timeout_s, connect_s)
        except Exception as error:  # noqa: BLE001 - the library raises anything, and no caller waits
            logger.debug("a reply to a broadcast of %s: %s", peer_id, error)
