"""Gossip: paces published messages, validates received ones, and stores the scores and bans of peers.

The library's queues for each subscription and each peer hold `p2p_queue_max` messages, and drop the rest silently. So
they must stay short.
"""

import contextlib
import functools
import json
import logging
import time
from collections import Counter, deque
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import trio
from libp2p.peer.peerstore import PeerStoreError
lazy from libp2p.peer.id import ID

from capabilities.config.numbers import NUMBERS
from capabilities.rules.atomic_files import PRIVATE, write_atomically
from capabilities.rules.refusal import Refusal
from node.p2p.admission import (
    REVOCATION,
    TOPICS,
    AdmissionLimits,
    GossipAdmission,
    GossipVerdict,
)
from node.p2p.buckets import TokenBucket
from node.p2p.scores import WEIGHTS, PeerScore, PeerScores, ScoreEvent, compute_total_score
from workers.p2p.loop.actor_protocol import format_inbox_protocol
from workers.p2p.loop.broadcast_envelopes import BroadcastInspector
from workers.p2p.loop.host import HostComponents
from workers.p2p.loop.outside import SiteCallbacks
from workers.p2p.loop.streams import LIBP2P_ERRORS

logger = logging.getLogger(__name__)
# Messages of one topic that wait for the site. Beyond that, new ones replace the oldest, which are counted.
WAITING_MAX = 250
# The number of threads that hand messages to the site.
THREADS = 4
# For this long a peer's total score is kept if nothing new counts. It fades by about one percent in that time.
POINTS_KEPT_S = 5.0
BACKLOG_POLL_S = 0.1
FORMAT_VERSION = 1


class TopicQueues:
    """Messages that wait for the site, with a queue for each topic, so that one topic cannot push out another.

    Revocations come first, then the topic that has waited longest.
    """

    def __init__(self, max_length: int = WAITING_MAX) -> None:
        self._max_length = max_length
        self._queues: dict[str, deque[tuple[bytes, str]]] = {}
        self._available = trio.Semaphore(0)

    def put(self, topic: str, data: bytes, peer_id: str) -> bool:
        """Add a message; return False when the oldest of its topic was dropped for it."""
        queue = self._queues.setdefault(topic, deque())
        queue.append((data, peer_id))
        if len(queue) > self._max_length:
            queue.popleft()
            return False
        self._available.release()
        return True

    async def take(self) -> tuple[bytes, str]:
        """Return the next message and the peer that sent it, as soon as there is one."""
        await self._available.acquire()
        topic = (
            REVOCATION
            if self._queues.get(REVOCATION)
            else next(candidate for candidate, queue in self._queues.items() if queue)
        )
        queue = self._queues.pop(topic)
        message = queue.popleft()
        # The topic goes to the end of the line.
        self._queues[topic] = queue
        return message


class Gossip:
    """Publishes, judges and scores gossip. `counts`: the number of messages by topic and outcome."""

    def __init__(self, parts: HostComponents, calls: SiteCallbacks, scores_path: Path | None = None) -> None:
        self._scores_path, self._changed, self._save_now = scores_path, False, trio.Event()
        self._pubsub, self._mesh, self._calls = parts.pubsub, parts.router.mesh, calls
        self._store = parts.host.get_peerstore()
        self._buckets = {
            topic: TokenBucket(NUMBERS.p2p_publish_per_s, NUMBERS.p2p_publish_burst) for topic in TOPICS
        }
        self._admission = GossipAdmission(
            BroadcastInspector(), AdmissionLimits(message_max_bytes=NUMBERS.p2p_gossip_max_bytes)
        )
        self.scores = PeerScores()
        self.scores.restore(load_peer_scores(scores_path) if scores_path else [])
        self._total_cache: dict[Any, tuple[PeerScore, float, float]] = {}
        # The library takes its score from here and counts nothing itself.
        parts.router.scorer.params.app_specific_score_fn = self._compute_total_score
        now = time.time()
        self._banned = {score.peer for score in self.scores.list_scores_to_store(now) if score.is_banned(now)}
        self._waiting = TopicQueues()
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
                nursery.start_soon(self._deliver_forever, nursery)
            nursery.start_soon(self._save_scores_forever)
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
        while self._pubsub.count_backlog(topic) >= NUMBERS.p2p_queue_max // 2:
            if trio.current_time() > given_up_at:
                raise Refusal("busy", f"{topic}: no peer takes messages now", status=503)
            await trio.sleep(BACKLOG_POLL_S)
        await self._pubsub.publish(topic, envelope)
        self.counts[topic, "published"] += 1

    def admit_message(self, peer_id: str, topics: list[str], data: bytes) -> bool:
        """Say whether a message is accepted, and count the result in the score of the peer that forwards it."""
        now = time.time()
        if len(topics) != 1:
            self.penalize(peer_id, "format")
            return False
        judgement = self._admission.judge_message(peer_id, topics[0], data, now)
        self.counts[topics[0], judgement.check or judgement.verdict.value] += 1
        self._record_verdict(peer_id, judgement.check, judgement.verdict is GossipVerdict.REJECT, now)
        return judgement.verdict is GossipVerdict.ACCEPT

    def penalize(self, peer_id: str, check: str) -> None:
        """Record a failed check against a peer, for data that is no message to judge."""
        self.counts["", check] += 1
        self._record_verdict(peer_id, check, True, time.time())

    def _record_verdict(self, peer_id: str, check: str, rejected: bool, now: float) -> None:
        before = self.scores.get_score(peer_id, now)
        score = self.scores.record_verdict(peer_id, check, rejected, now)
        self._changed = self._changed or score is not before
        if score.is_banned(now) and peer_id not in self._banned:
            self._banned.add(peer_id)
            self._save_now.set()
            logger.warning("%s is banned for %.0f s: %s", peer_id, score.banned_until - now, score.ban_reason)

    def get_ban_remaining_s(self, peer_id: str) -> float:
        """Return for how many more seconds a peer is banned."""
        if peer_id not in self._banned:
            return 0.0
        now = time.time()
        left_s = self.get_score(peer_id).banned_until - now
        if left_s <= 0:
            self._banned.discard(peer_id)
        return max(0.0, left_s)

    def credit_hello(self, peer_id: str) -> None:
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
                if self._store.supports_protocols(peer, [format_inbox_protocol("")]):
                    self._credit(str(peer), ScoreEvent.PROTOCOL)

    async def _save_scores_forever(self) -> None:
        """Store changed scores regularly, after each new ban, and at the end."""
        credited_at = time.monotonic()
        try:
            while True:
                with trio.move_on_after(NUMBERS.score_save_s):
                    await self._save_now.wait()
                self._save_now = trio.Event()
                credited_at, before = time.monotonic(), credited_at
                self._credit_neighbours(credited_at - before)
                if self._scores_path and self._changed:
                    self._changed = False
                    rows = self.scores.list_scores_to_store(time.time())
                    await trio.to_thread.run_sync(save_peer_scores, self._scores_path, rows)
        finally:
            if self._scores_path and self._changed:
                save_peer_scores(self._scores_path, self.scores.list_scores_to_store(time.time()))

    def get_score(self, peer_id: str) -> PeerScore:
        """Return the score of a peer."""
        return self.scores.get_score(peer_id, time.time())

    def _compute_total_score(self, peer: Any) -> float:
        """Return a peer's total score. The library asks for it several times at each heartbeat."""
        now, score = time.time(), self.get_score(str(peer))
        if not score.counts:
            return 0.0
        before = self._total_cache.get(peer)
        if before is None or before[0] is not score or now - before[1] > POINTS_KEPT_S:
            if len(self._total_cache) > NUMBERS.p2p_connections_max:
                self._total_cache.clear()
            before = self._total_cache[peer] = (score, now, compute_total_score(score, now))
        return before[2]

    async def _read(self, topic: str, subscription: Any) -> None:
        while True:
            message = await subscription.get()
            if not self._waiting.put(topic, bytes(message.data), str(_parse_peer_id(message.from_id))):
                self.counts[topic, "overtaken"] += 1

    async def _deliver_forever(self, nursery: trio.Nursery) -> None:
        while True:
            data, peer_id = await self._waiting.take()
            try:
                deliver = functools.partial(self._calls.receive_gossip, data, peer_id)
                response = await trio.to_thread.run_sync(deliver, limiter=self._threads)
            except LIBP2P_ERRORS:
                logger.exception("a message of %s", peer_id)
                continue
            if response and self.reply:
                # A peer that cannot be reached must not delay other messages.
                nursery.start_soon(self.reply, *response)


def _parse_peer_id(raw: bytes) -> Any:
    return ID(raw)


def load_peer_scores(path: Path) -> list[PeerScore]:
    """Return the stored scores; none when there is no readable file."""
    try:
        document = json.loads(path.read_bytes())
        return [_parse_score(row) for row in document["scores"]] if document["form"] == FORMAT_VERSION else []
    except FileNotFoundError:
        return []
    except (OSError, ValueError, KeyError, TypeError) as error:
        logger.warning("the scores in %s cannot be read, and begin anew: %s", path, error)
        return []


def save_peer_scores(path: Path, rows: list[PeerScore]) -> None:
    """Store the scores. A failure is logged, and the next change tries again."""
    documents = [
        {
            "peer": row.peer,
            "at": row.at,
            "counts": {deed.value: count for deed, count in row.counts.items()},
            "bans": row.bans,
            "banned_until": row.banned_until,
            "ban_reason": row.ban_reason,
        }
        for row in rows
    ]
    try:
        write_atomically(path, json.dumps({"form": FORMAT_VERSION, "scores": documents}), mode=PRIVATE)
    except OSError as error:
        logger.warning("the scores cannot be kept in %s: %s", path, error)


def _parse_score(row: dict[str, object]) -> PeerScore:
    counts = row["counts"]
    if not isinstance(counts, dict):
        raise TypeError("counts are no mapping")
    return PeerScore(
        str(row["peer"]),
        float(str(row["at"])),
        {ScoreEvent(deed): float(count) for deed, count in counts.items()},
        int(str(row["bans"])),
        float(str(row["banned_until"])),
        str(row["ban_reason"]),
    )
