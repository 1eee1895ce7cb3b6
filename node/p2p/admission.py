"""The verdict on a gossiped message: accept, ignore or reject, with the cheapest checks first.

    check                                                   verdict
    the topic is unknown here, or the message is too long   reject
    a neighbour's or topic's bucket is empty                ignore
    the message was rejected before                         reject
    the message was accepted before                         ignore (its sender has done nothing wrong)
    it is no broadcast, or one of another topic             reject
    it has expired, or expires too far ahead                ignore
    its author shows no capability for the topic            ignore (other sites may trust the author)
    its signature is wrong                                  reject
    its content cannot be right, whoever has signed it      reject
    its author's bucket is empty                            ignore
    otherwise                                               accept

Reject lowers the score of the neighbour that sent the message, ignore does not. Revocations have buckets of their own,
so that a flood of other messages cannot keep them out.
"""

import hashlib
from collections import OrderedDict
from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Final, Protocol

from capabilities.config.numbers import NUMBERS
from node.p2p.buckets import KeyedTokenBuckets


def compute_message_id(topic: str, data: bytes) -> bytes:
    """Return the id of a message, a hash of its content. It is known before the message is read or verified."""
    name = topic.encode()
    return hashlib.sha256(len(name).to_bytes(4, "big") + name + data).digest()[:20]


class SeenCache[Value]:
    """A cache of values by id. It forgets the oldest ones beyond `max_size`, and each after `kept_s`."""

    def __init__(self, max_size: int, kept_s: float) -> None:
        self._max_size, self._kept_s = max_size, kept_s
        self._held: OrderedDict[bytes, tuple[float, Value]] = OrderedDict()

    def __len__(self) -> int:
        return len(self._held)

    def get(self, key: bytes, now: float) -> Value | None:
        """Return the value of an id, None when there is none."""
        held = self._held.get(key)
        return held[1] if held is not None and now - held[0] <= self._kept_s else None

    def put(self, key: bytes, value: Value, now: float) -> None:
        """Store a value. A known id keeps its value and its age."""
        if self.get(key, now) is not None:
            return
        while self._held:
            oldest = next(iter(self._held))
            if len(self._held) < self._max_size and now - self._held[oldest][0] <= self._kept_s:
                break
            del self._held[oldest]
        self._held.setdefault(key, (now, value))


HELLO: Final = "/nunet/hello"
DEPLOYMENT: Final = "/nunet/deployment"
STATUS: Final = "/nunet/status"
REVOCATION: Final = "/nunet/revocation"
TOPICS: Final = (HELLO, DEPLOYMENT, STATUS, REVOCATION)


class GossipVerdict(StrEnum):
    """The decision of a node about a message."""

    ACCEPT = "accept"
    IGNORE = "ignore"
    REJECT = "reject"


@dataclass(frozen=True, slots=True)
class AdmissionDecision:
    """A verdict with its reason. `check`: the step that decided. `id`: the id of the message, empty where none was
    needed."""

    verdict: GossipVerdict
    check: str
    message: str = ""
    id: bytes = b""


@dataclass(frozen=True, slots=True)
class BroadcastHeader:
    """The claims of a message about itself, not yet verified. `expires`: in seconds of the judging node's clock."""

    author: str
    topic: str
    expires: float


class BroadcastReader(Protocol):
    """Reads one format of messages. Each method is called only when all checks before it have passed."""

    def read(self, data: bytes) -> BroadcastHeader:
        """Return what a message says about itself. Raise ValueError with the reason when it is malformed."""

    def describe_missing_capability(self, data: bytes, header: BroadcastHeader) -> str:
        """Return why the author may not broadcast it, as far as that shows without checking signatures; else an empty
        text."""

    def has_valid_signature(self, data: bytes, header: BroadcastHeader) -> bool:
        """Say whether the author has signed the message."""

    def describe_invalid_content(self, data: bytes, header: BroadcastHeader) -> str:
        """Return what in the message cannot be right although its author signed it, else an empty text. This check
        comes last because it may take long."""


@dataclass(frozen=True, slots=True, kw_only=True)
class AdmissionLimits:
    """How much a node accepts; see `capabilities.config.numbers`."""

    message_max_bytes: int = NUMBERS.envelope_max_bytes
    ahead_max_s: float = NUMBERS.envelope_max_ahead_s
    burst: float = NUMBERS.gossip_burst
    per_s: float = NUMBERS.gossip_per_s
    # A revocation may hold a hundred signatures, which are verified before the author's bucket counts.
    revocation_burst: float = NUMBERS.gossip_revocation_burst
    revocation_per_s: float = NUMBERS.gossip_revocation_per_s
    author_burst: float = NUMBERS.gossip_author_burst
    author_per_s: float = NUMBERS.gossip_author_per_s
    buckets_max: int = NUMBERS.gossip_buckets_max
    seen_max: int = NUMBERS.gossip_seen_max
    seen_s: float = NUMBERS.gossip_seen_s
    # The bucket of all neighbours together, by topic, as a multiple of one neighbour's. The neighbour's own bucket
    # comes first.
    everybody: float = 4.0
    topics: frozenset[str] = field(default=frozenset(TOPICS))

    def build_buckets(self, topic: str, times: float = 1.0) -> KeyedTokenBuckets:
        """Return the buckets of a topic, for `times` as much as one neighbour may send."""
        slow = topic == REVOCATION
        burst = self.revocation_burst if slow else self.burst
        per_s = self.revocation_per_s if slow else self.per_s
        return KeyedTokenBuckets(per_s * times, burst * times, self.buckets_max)


class GossipAdmission:
    """Judges the messages that neighbours send. Nothing in it grows without bound."""

    def __init__(self, reader: BroadcastReader, limits: AdmissionLimits | None = None) -> None:
        self.limits = limits = limits or AdmissionLimits()
        self._reader = reader
        # Each topic has a bucket, so that a flood on one topic takes nothing from another.
        self._neighbours = {topic: limits.build_buckets(topic) for topic in limits.topics}
        self._all = {topic: limits.build_buckets(topic, limits.everybody) for topic in limits.topics}
        self._authors = KeyedTokenBuckets(limits.author_per_s, limits.author_burst, limits.buckets_max)
        self.seen = SeenCache[GossipVerdict](limits.seen_max, limits.seen_s)

    def count_table_entries(self) -> Mapping[str, int]:
        """Return the sizes of the tables."""
        neighbours = sum(len(held) for held in self._neighbours.values())
        return {"seen": len(self.seen), "neighbours": neighbours, "authors": len(self._authors)}

    def judge_message(self, neighbour: str, topic: str, data: bytes, now: float) -> AdmissionDecision:
        """Return the verdict on a message that a neighbour has sent on a topic."""
        if topic not in self.limits.topics:
            return AdmissionDecision(
                GossipVerdict.REJECT, "topic", f"{topic[:80]} is no topic of this network"
            )
        if len(data) > self.limits.message_max_bytes:
            text = f"{len(data)} bytes, at most {self.limits.message_max_bytes}"
            return AdmissionDecision(GossipVerdict.REJECT, "size", text)
        held = self._neighbours[topic]
        if not held.get_bucket(neighbour).take(now):
            text = f"more than {held.per_s:g} a second on {topic} from this neighbour"
            # A neighbour that passes on the revocations of many sites exceeds this without a fault.
            return AdmissionDecision(GossipVerdict.IGNORE, "crowd" if topic == REVOCATION else "rate", text)
        key = compute_message_id(topic, data)
        earlier_verdict = self.seen.get(key, now)
        if earlier_verdict is not None:
            verdict = (
                GossipVerdict.REJECT if earlier_verdict is GossipVerdict.REJECT else GossipVerdict.IGNORE
            )
            return AdmissionDecision(
                verdict, "duplicate", f"received before, with the verdict {earlier_verdict.value}", key
            )
        if not self._all[topic].get_bucket(topic).take(now):
            return AdmissionDecision(
                GossipVerdict.IGNORE, "crowd", f"too much on {topic} from all neighbours together", key
            )
        decision = self._judge_new_message(topic, data, key, now)
        # Ignored messages are not remembered: the same bytes may be accepted later.
        if decision.verdict is not GossipVerdict.IGNORE:
            self.seen.put(key, decision.verdict, now)
        return decision

    def _judge_new_message(self, topic: str, data: bytes, key: bytes, now: float) -> AdmissionDecision:
        try:
            header = self._reader.read(data)
        except ValueError as error:
            return AdmissionDecision(GossipVerdict.REJECT, "format", str(error)[:200], key)
        if header.topic != topic:
            return AdmissionDecision(
                GossipVerdict.REJECT, "topic", f"it is meant for {header.topic[:80]}, not for {topic}", key
            )
        if header.expires < now:
            return AdmissionDecision(
                GossipVerdict.IGNORE, "expired", f"it has expired {now - header.expires:.1f} s ago", key
            )
        if header.expires > now + self.limits.ahead_max_s:
            text = f"it expires in {header.expires - now:.0f} s, at most {self.limits.ahead_max_s:g} s are accepted"
            return AdmissionDecision(GossipVerdict.IGNORE, "expiry", text, key)
        if missing := self._reader.describe_missing_capability(data, header):
            return AdmissionDecision(GossipVerdict.IGNORE, "capability", missing[:200], key)
        if not self._reader.has_valid_signature(data, header):
            return AdmissionDecision(
                GossipVerdict.REJECT, "signature", f"not signed by {header.author[:80]}", key
            )
        if problem := self._reader.describe_invalid_content(data, header):
            return AdmissionDecision(GossipVerdict.REJECT, "content", problem[:200], key)
        # The author's bucket counts only after the signature check, so that nobody can empty it with forged messages.
        if not self._authors.get_bucket((topic, header.author)).take(now):
            text = f"more than {self.limits.author_per_s:g} a second on {topic} by {header.author[:80]}"
            return AdmissionDecision(GossipVerdict.IGNORE, "author_rate", text, key)
        return AdmissionDecision(GossipVerdict.ACCEPT, "", id=key)
