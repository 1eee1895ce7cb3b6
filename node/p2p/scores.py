"""How peers have behaved, in numbers and in words. Counters decay; a ban expires.

The thresholds and the weight of an invalid message are those of the original (gossipsub). One table says what lowers
or raises a score, so that the explanation always matches the sum.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from enum import StrEnum
from typing import Final

from capabilities.config.numbers import NUMBERS
from capabilities.rules.backoff import compute_backoff_s


class ScoreEvent(StrEnum):
    """The counts in the score of a peer."""

    HELLO_BOTH = "hello_both"
    PROTOCOL = "protocol"
    MESH_SECONDS = "mesh_seconds"
    INVALID = "invalid"
    FLOOD = "flood"
    UNCAPABLE = "uncapable"


@dataclass(frozen=True, slots=True)
class ScoreWeight:
    """The effect of a count on a score: `weight` times the part above `allowed`, up to `most`, or times its square."""

    weight: float
    words: str
    squared: bool = False
    allowed: float = 0.0
    most: float = float("inf")
    decays: bool = True

    def compute_points(self, count: float) -> float:
        """Return by how much a count raises or lowers a score."""
        over = min(self.most, max(0.0, count - self.allowed))
        return self.weight * (over * over if self.squared else over)


WEIGHTS: Final[Mapping[ScoreEvent, ScoreWeight]] = {
    ScoreEvent.HELLO_BOTH: ScoreWeight(5.0, "it has answered a hello", most=1, decays=False),
    ScoreEvent.PROTOCOL: ScoreWeight(1.0, "it speaks the protocol of actors", most=1, decays=False),
    ScoreEvent.MESH_SECONDS: ScoreWeight(
        0.00027, "it has passed on messages for a long time", most=3_703, decays=False
    ),
    ScoreEvent.INVALID: ScoreWeight(
        -1_000.0, "messages that are malformed, too long or wrongly signed", squared=True
    ),
    ScoreEvent.FLOOD: ScoreWeight(-5.0, "messages beyond its rate", allowed=100),
    ScoreEvent.UNCAPABLE: ScoreWeight(-1.0, "messages whose authors show no capability", allowed=50),
}
# Counts below this are forgotten.
MIN_COUNT: Final = 0.01
# The count to which a failed check of `node.p2p.admission` adds.
EVENT_BY_CHECK: Final[Mapping[str, ScoreEvent]] = {
    "topic": ScoreEvent.INVALID,
    "size": ScoreEvent.INVALID,
    "format": ScoreEvent.INVALID,
    "signature": ScoreEvent.INVALID,
    "content": ScoreEvent.INVALID,
    "duplicate": ScoreEvent.INVALID,
    "rate": ScoreEvent.FLOOD,
    "capability": ScoreEvent.UNCAPABLE,
}


class ScoreStatus(StrEnum):
    """How a peer is treated. Each level also has the restrictions of those before it."""

    GOOD = "good"
    NO_GOSSIP = "no_gossip"  # no news are exchanged with it beyond the mesh
    NO_PUBLISH = "no_publish"  # this site's own messages are not sent to it
    GRAYLISTED = "graylisted"  # its messages are dropped unread


@dataclass(frozen=True, slots=True)
class PeerScore:
    """The record of one peer, as a row. Its counts are as of `at`, in seconds of the observer's clock."""

    peer: str
    at: float
    counts: Mapping[ScoreEvent, float] = field(default_factory=dict)
    bans: int = 0
    banned_until: float = 0.0
    ban_reason: str = ""

    def is_banned(self, now: float) -> bool:
        """Say whether it is banned at `now`."""
        return now < self.banned_until


@dataclass(frozen=True, slots=True)
class ScoreComponent:
    """One line of a score's explanation: what was counted, how often, and what that adds to the score."""

    deed: ScoreEvent
    count: float
    worth: float
    words: str


def decay_score(score: PeerScore, now: float) -> PeerScore:
    """Return the score with its counts as of `now`."""
    passed_s = max(0.0, now - score.at)
    kept = MIN_COUNT ** (passed_s / NUMBERS.score_decay_s)
    counts = {}
    for event, count in score.counts.items():
        left = count * kept if WEIGHTS[event].decays else count
        if left >= MIN_COUNT:
            counts[event] = left
    return replace(score, at=max(now, score.at), counts=counts)


def apply_score_event(score: PeerScore, event: ScoreEvent, now: float, count: float = 1.0) -> PeerScore:
    """Return the score after a deed, with a ban when it has become too low."""
    score = decay_score(score, now)
    score = replace(score, counts={**score.counts, event: score.counts.get(event, 0.0) + count})
    if score.is_banned(now) or compute_total_score(score, now) > NUMBERS.score_graylist:
        return score
    lasts_s = compute_backoff_s(score.bans, NUMBERS.ban_s, NUMBERS.ban_max_s)
    worst = min(list_score_components(score, now), key=lambda line: line.worth)
    text = f"{worst.words}: {worst.count:.0f}, worth {worst.worth:.0f}"
    return replace(score, bans=score.bans + 1, banned_until=now + lasts_s, ban_reason=text)


def clear_expired_ban(score: PeerScore, now: float) -> PeerScore:
    """Return the score after its ban: the counts that led to it are cleared, the number of bans stays."""
    if not score.banned_until or score.is_banned(now):
        return score
    counts = {event: count for event, count in score.counts.items() if WEIGHTS[event].weight > 0}
    return replace(score, counts=counts, banned_until=0.0, ban_reason="")


def list_score_components(score: PeerScore, now: float) -> list[ScoreComponent]:
    """Return the lines that make up the score, the one that lowers it most first."""
    lines = [
        ScoreComponent(event, count, WEIGHTS[event].compute_points(count), WEIGHTS[event].words)
        for event, count in decay_score(score, now).counts.items()
    ]
    return sorted(lines, key=lambda line: (line.worth, line.deed))


def compute_total_score(score: PeerScore, now: float) -> float:
    """Return the score at `now`: the sum of its lines, whose positive part is capped as in the original."""
    worths = [line.worth for line in list_score_components(score, now)]
    good = min(NUMBERS.score_topics_max, sum(worth for worth in worths if worth > 0))
    return good + sum(worth for worth in worths if worth < 0)


def classify_score(score: PeerScore, now: float) -> ScoreStatus:
    """Return how the peer is treated."""
    points = compute_total_score(score, now)
    if score.is_banned(now) or points <= NUMBERS.score_graylist:
        return ScoreStatus.GRAYLISTED
    if points < NUMBERS.score_publish:
        return ScoreStatus.NO_PUBLISH
    return ScoreStatus.NO_GOSSIP if points < NUMBERS.score_gossip else ScoreStatus.GOOD


class PeerScores:
    """The scores of a bounded number of peers. The one without news for longest is forgotten first, banned ones
    last."""

    def __init__(self, max_peers: int = NUMBERS.score_peers_max) -> None:
        self._max_peers = max_peers
        self._held: dict[str, PeerScore] = {}

    def __len__(self) -> int:
        return len(self._held)

    def get_score(self, peer: str, now: float) -> PeerScore:
        """Return the score of a peer; a new one's is empty."""
        return clear_expired_ban(self._held.get(peer) or PeerScore(peer, now), now)

    def record_event(self, peer: str, event: ScoreEvent, now: float, count: float = 1.0) -> PeerScore:
        """Count a deed of a peer."""
        score = apply_score_event(self.get_score(peer, now), event, now, count)
        self._held.pop(peer, None)
        self._held[peer] = score
        if len(self._held) > self._max_peers:
            self._evict_oldest(now)
        return score

    def record_verdict(self, peer: str, check: str, rejected: bool, now: float) -> PeerScore:
        """Count a verdict for the neighbour that sent the message."""
        event = EVENT_BY_CHECK.get(check)
        if event is None or (event is ScoreEvent.INVALID and not rejected):
            return self.get_score(peer, now)
        return self.record_event(peer, event, now)

    def list_scores_to_store(self, now: float) -> list[PeerScore]:
        """Return the scores to store, without peers that had no news for `score_kept_s`."""
        return [score for score in self._held.values() if self._is_worth_keeping(score, now)]

    def restore(self, rows: list[PeerScore]) -> None:
        """Load stored scores."""
        self._held |= {row.peer: row for row in rows[-self._max_peers :]}

    def _is_worth_keeping(self, score: PeerScore, now: float) -> bool:
        return score.is_banned(now) or now - score.at < NUMBERS.score_kept_s

    def _evict_oldest(self, now: float) -> None:
        oldest = next((key for key, score in self._held.items() if not score.is_banned(now)), None)
        del self._held[oldest if oldest is not None else next(iter(self._held))]
