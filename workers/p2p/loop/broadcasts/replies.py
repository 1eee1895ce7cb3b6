"""Replies to broadcasts: those gathered for the site's users, and those sent to other sites."""

from __future__ import annotations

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
from node.network.buckets import TokenBucket
from workers.p2p.control import BODY_MAX_BYTES
from workers.p2p.loop.actor_protocol import Messages
from workers.p2p.loop.broadcasts.gossip import Gossip


class ReplyCollector:
    """Publishes broadcasts of this site's users and collects replies. `there`: returns how many members may reply."""

    def __init__(self, messages: Messages, gossip: Gossip, there: Callable[[], int]) -> None:
        self._messages, self._gossip, self._there = messages, gossip, there
        # Peers blame this host for a flood of messages, whoever has signed them.
        self._pace = TokenBucket(NUMBERS.gossip_author_per_s, NUMBERS.gossip_author_burst)

    async def gather(self, envelope: bytes, timeout_s: float) -> bytes:
        """Publish a broadcast; return a JSON list with one reply of each host, when all have replied or time is up."""
        question, heard, left = Envelope.parse(envelope), dict[str, bytes](), BODY_MAX_BYTES - 2
        if not self._there():
            return b"[]"
        if not self._pace.take(trio.current_time()):
            raise Refusal("busy", "the users of this site send too many broadcasts", status=429)
        inbox = question.sender.inbox or ROOT_INBOX
        with (
            self._messages.awaited(
                "", question.reply_to, inbox, NUMBERS.p2p_gossip_replies_of_all
            ) as answers,
            trio.move_on_after(timeout_s),
        ):
            await self._gossip.publish(question.topic, envelope)
            while len(heard) < self._there():
                data = await answers.receive()
                with contextlib.suppress(EnvelopeError):
                    host = Envelope.parse(data).sender.host
                    if host not in heard and len(data) < left:
                        heard[host] = data
                        left -= len(data) + 1
        return b"[" + b",".join(heard.values()) + b"]"


logger = logging.getLogger(__name__)


class ReplySender:
    """Sends replies to broadcasts, a few per second in all. In a large network only some members reply, by lot.

    `there`: returns the number of members; `counts`: counts replies that are left out, as `unanswered`.
    """

    def __init__(
        self, messages: Messages, there: Callable[[], int], counts: Counter[tuple[str, str]]
    ) -> None:
        self._messages, self._there, self._counts = messages, there, counts
        self._pace = TokenBucket(NUMBERS.p2p_gossip_replies_per_s, NUMBERS.p2p_gossip_replies_burst)

    async def send(self, peer_id: str, reply: bytes) -> None:
        """Send a reply to the peer, or leave it out. Never raises."""
        drawn = random.random() * self._there() < NUMBERS.p2p_gossip_replies_of_all  # noqa: S311 - spreads load
        if not drawn or not self._pace.take(trio.current_time()):
            self._counts["", "unanswered"] += 1
            return
        timeout_s, connect_s = NUMBERS.p2p_message_timeout_s, NUMBERS.peer_connect_timeout_s
        try:
            await self._messages.carry(peer_id, [], reply, "send", timeout_s, connect_s)
        except Exception as fault:  # noqa: BLE001 - the library raises anything, and no caller waits
            logger.debug("a reply to a broadcast of %s: %s", peer_id, fault)
