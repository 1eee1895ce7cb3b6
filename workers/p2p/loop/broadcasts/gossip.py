"""Gossip: this host paces the messages that it publishes, and judges received ones before it passes them on.

The library's queues for each subscription and each peer hold `p2p_queue_max` messages, and drop the rest silently. So
they must stay short.
"""

from __future__ import annotations

import contextlib
import functools
import logging
import time
from collections import Counter, deque
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import trio
from libp2p.peer.peerstore import PeerStoreError

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from node.network.admission import REVOCATION, TOPICS, AdmissionLimits, GossipAdmission, GossipVerdict
from node.network.buckets import TokenBucket
from node.network.scores import WEIGHTS, PeerScore, PeerScores, ScoreEvent, compute_total_score
from workers.p2p.loop.actor_protocol import protocol_of
from workers.p2p.loop.broadcasts.envelopes import Envelopes
from workers.p2p.loop.connections.failures import FAULTS
from workers.p2p.loop.host import Parts
from workers.p2p.loop.outside import Calls
from workers.p2p.loop.storage import scores_read, scores_write

logger = logging.getLogger(__name__)
# Messages of one topic that wait for the site. Beyond that, new ones replace the oldest, which are counted.
WAITING_MAX = 250
# The number of threads that hand messages to the site.
THREADS = 4
# For this long a peer's total score is kept if nothing new counts. It fades by about one percent in that time.
POINTS_KEPT_S = 5.0
BACKLOG_LOOK_S = 0.1


class Waiting:
    """Messages that wait for the site, with a queue for each topic, so that one topic cannot push out another.

    Revocations come first, then the topic that has waited longest.
    """

    def __init__(self, most: int = WAITING_MAX) -> None:
        self._most = most
        self._held: dict[str, deque[tuple[bytes, str]]] = {}
        self._there = trio.Semaphore(0)

    def put(self, topic: str, data: bytes, peer_id: str) -> bool:
        """Add a message; return False when the oldest of its topic was dropped for it."""
        held = self._held.setdefault(topic, deque())
        held.append((data, peer_id))
        if len(held) > self._most:
            held.popleft()
            return False
        self._there.release()
        return True

    async def take(self) -> tuple[bytes, str]:
        """Return the next message and the peer that sent it, as soon as there is one."""
        await self._there.acquire()
        topic = (
            REVOCATION
            if self._held.get(REVOCATION)
            else next(one for one, held in self._held.items() if held)
        )
        held = self._held.pop(topic)
        found = held.popleft()
        # The topic goes to the end of the line.
        self._held[topic] = held
        return found


class Gossip:
    """Publishes, judges and scores gossip. `counts`: the number of messages by topic and outcome."""

    def __init__(self, parts: Parts, calls: Calls, kept: Path | None = None) -> None:
        self._kept, self._changed, self._save_now = kept, False, trio.Event()
        self._pubsub, self._mesh, self._calls = parts.pubsub, parts.router.mesh, calls
        self._store = parts.host.get_peerstore()
        self._buckets = {
            topic: TokenBucket(NUMBERS.p2p_publish_per_s, NUMBERS.p2p_publish_burst) for topic in TOPICS
        }
        self._admission = GossipAdmission(
            Envelopes(), AdmissionLimits(message_max_bytes=NUMBERS.p2p_gossip_max_bytes)
        )
        self.scores = PeerScores()
        self.scores.restore(scores_read(kept) if kept else [])
        self._added: dict[Any, tuple[PeerScore, float, float]] = {}
        # The library takes its score from here and counts nothing itself.
        parts.router.scorer.params.app_specific_score_fn = self._points
        now = time.time()
        self._banned = {score.peer for score in self.scores.list_scores_to_store(now) if score.is_banned(now)}
        self._waiting = Waiting()
        # Gossip has threads of its own: other work must not delay messages until they are dropped.
        self._threads = trio.CapacityLimiter(THREADS)
        self.counts: Counter[tuple[str, str]] = Counter()
        # Sends a reply to the peer that has published a broadcast.
        self.reply: Callable[[str, bytes], Awaitable[None]] | None = None

    async def run(self) -> None:
        """Subscribe to every topic and handle its messages, for ever."""
        async with trio.open_nursery() as nursery:
            for topic in TOPICS:
                nursery.start_soon(self._read, topic, await self._pubsub.subscribe(topic))
            for _ in range(THREADS):
                nursery.start_soon(self._take, nursery)
            nursery.start_soon(self._keep)
            self._pubsub.watch(self)

    async def publish(self, topic: str, envelope: bytes) -> None:
        """Publish an envelope on a topic when its turn has come; Refusal when that would take too long."""
        bucket = self._buckets.get(topic)
        if bucket is None:
            raise Refusal(
                "unknown_topic",
                f"{topic[:100]} is not a topic of this network",
                hint=f"one of {', '.join(TOPICS)}",
            )
        if len(envelope) > NUMBERS.p2p_gossip_max_bytes:
            detail = f"message too large: {len(envelope)} bytes, at most {NUMBERS.p2p_gossip_max_bytes}"
            raise Refusal("message_too_large", detail, status=413)
        wait_s = bucket.spend(trio.current_time())
        if wait_s > NUMBERS.p2p_publish_wait_s:
            bucket.refund()
            raise Refusal("busy", f"{topic}: {wait_s:.0f} s of messages wait to be published", status=503)
        given_up_at = trio.current_time() + NUMBERS.p2p_publish_wait_s
        await trio.sleep(wait_s)
        # Half of each queue is left for the messages that this host passes on.
        while self._pubsub.backlog(topic) >= NUMBERS.p2p_queue_max // 2:
            if trio.current_time() > given_up_at:
                raise Refusal("busy", f"{topic}: no peer takes messages now", status=503)
            await trio.sleep(BACKLOG_LOOK_S)
        await self._pubsub.publish(topic, envelope)
        self.counts[topic, "published"] += 1

    def judged(self, peer_id: str, topics: list[str], data: bytes) -> bool:
        """Say whether a message is accepted, and count the result in the score of the peer that forwards it."""
        now = time.time()
        if len(topics) != 1:
            self.blamed(peer_id, "format")
            return False
        found = self._admission.judge_message(peer_id, topics[0], data, now)
        self.counts[topics[0], found.check or found.verdict.value] += 1
        self._noted(peer_id, found.check, found.verdict is GossipVerdict.REJECT, now)
        return found.verdict is GossipVerdict.ACCEPT

    def blamed(self, peer_id: str, check: str) -> None:
        """Record a failed check against a peer, for data that is no message to judge."""
        self.counts["", check] += 1
        self._noted(peer_id, check, True, time.time())

    def _noted(self, peer_id: str, check: str, rejected: bool, now: float) -> None:
        before = self.scores.get_score(peer_id, now)
        score = self.scores.record_verdict(peer_id, check, rejected, now)
        self._changed = self._changed or score is not before
        if score.is_banned(now) and peer_id not in self._banned:
            self._banned.add(peer_id)
            self._save_now.set()
            logger.warning("%s is banned for %.0f s: %s", peer_id, score.banned_until - now, score.ban_reason)

    def banned_s(self, peer_id: str) -> float:
        """Return for how many more seconds a peer is banned."""
        if peer_id not in self._banned:
            return 0.0
        now = time.time()
        left_s = self.score_of(peer_id).banned_until - now
        if left_s <= 0:
            self._banned.discard(peer_id)
        return max(0.0, left_s)

    def greeted(self, peer_id: str) -> None:
        """Credit a peer, once, for answering a hello."""
        self._credit(peer_id, ScoreEvent.HELLO_BOTH)

    def _credit(self, peer_id: str, deed: ScoreEvent, count: float = 1.0) -> None:
        now = time.time()
        if self.scores.get_score(peer_id, now).counts.get(deed, 0.0) < WEIGHTS[deed].most:
            self.scores.record_event(peer_id, deed, now, count)
            self._changed = True

    def _credit_neighbours(self, seconds: float) -> None:
        """Credit the peers that have passed on messages for this long, and those that support the actor protocol."""
        for peer in set().union(*self._mesh.values()):
            self._credit(str(peer), ScoreEvent.MESH_SECONDS, seconds)
            with contextlib.suppress(PeerStoreError):
                if self._store.supports_protocols(peer, [protocol_of("")]):
                    self._credit(str(peer), ScoreEvent.PROTOCOL)

    async def _keep(self) -> None:
        """Store changed scores regularly, after each new ban, and at the end."""
        looked = time.monotonic()
        try:
            while True:
                with trio.move_on_after(NUMBERS.score_save_s):
                    await self._save_now.wait()
                self._save_now = trio.Event()
                looked, before = time.monotonic(), looked
                self._credit_neighbours(looked - before)
                if self._kept and self._changed:
                    self._changed = False
                    rows = self.scores.list_scores_to_store(time.time())
                    await trio.to_thread.run_sync(scores_write, self._kept, rows)
        finally:
            if self._kept and self._changed:
                scores_write(self._kept, self.scores.list_scores_to_store(time.time()))

    def score_of(self, peer_id: str) -> PeerScore:
        """Return the score of a peer."""
        return self.scores.get_score(peer_id, time.time())

    def _points(self, peer: Any) -> float:
        """Return a peer's total score. The library asks for it several times at each heartbeat."""
        now, score = time.time(), self.score_of(str(peer))
        if not score.counts:
            return 0.0
        before = self._added.get(peer)
        if before is None or before[0] is not score or now - before[1] > POINTS_KEPT_S:
            if len(self._added) > NUMBERS.p2p_connections_max:
                self._added.clear()
            before = self._added[peer] = (score, now, compute_total_score(score, now))
        return before[2]

    async def _read(self, topic: str, subscription: Any) -> None:
        while True:
            message = await subscription.get()
            if not self._waiting.put(topic, bytes(message.data), str(_peer(message.from_id))):
                self.counts[topic, "overtaken"] += 1

    async def _take(self, nursery: trio.Nursery) -> None:
        while True:
            data, peer_id = await self._waiting.take()
            try:
                take = functools.partial(self._calls.gossip, data, peer_id)
                answer = await trio.to_thread.run_sync(take, limiter=self._threads)
            except FAULTS:
                logger.exception("a message of %s", peer_id)
                continue
            if answer and self.reply:
                # A peer that cannot be reached must not delay other messages.
                nursery.start_soon(self.reply, *answer)


def _peer(raw: bytes) -> Any:
    from libp2p.peer.id import ID

    return ID(raw)
