"""How peers have behaved, in numbers and in words. Counters decay; a ban expires.

The thresholds and the weight of an invalid message are those of the original (gossipsub). One table says what lowers
or raises a score, so that the explanation always matches the sum.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from enum import StrEnum
from typing import Final

from capabilities.config.numbers import NUMBERS


class Deed(StrEnum):
    """The counts in the score of a peer."""

    HELLO_BOTH = "hello_both"
    PROTOCOL = "protocol"
    MESH_SECONDS = "mesh_seconds"
    INVALID = "invalid"
    FLOOD = "flood"
    UNCAPABLE = "uncapable"


@dataclass(frozen=True, slots=True)
class Weight:
    """The effect of a count on a score: `weight` times the part above `allowed`, up to `most`, or times its square."""

    weight: float
    words: str
    squared: bool = False
    allowed: float = 0.0
    most: float = float("inf")
    decays: bool = True

    def worth(self, count: float) -> float:
        """Return by how much a count raises or lowers a score."""
        over = min(self.most, max(0.0, count - self.allowed))
        return self.weight * (over * over if self.squared else over)


WEIGHTS: Final[Mapping[Deed, Weight]] = {
    Deed.HELLO_BOTH: Weight(5.0, "it has answered a hello", most=1, decays=False),
    Deed.PROTOCOL: Weight(1.0, "it speaks the protocol of actors", most=1, decays=False),
    Deed.MESH_SECONDS: Weight(0.00027, "it has passed on messages for a long time", most=3_703, decays=False),
    Deed.INVALID: Weight(-1_000.0, "messages that are malformed, too long or wrongly signed", squared=True),
    Deed.FLOOD: Weight(-5.0, "messages beyond its rate", allowed=100),
    Deed.UNCAPABLE: Weight(-1.0, "messages whose authors show no capability", allowed=50),
}
# Counts below this are forgotten.
LEAST: Final = 0.01
# The count to which a failed check of `node.network.admission` adds.
DEED_OF_CHECK: Final[Mapping[str, Deed]] = {
    "topic": Deed.INVALID,
    "size": Deed.INVALID,
    "format": Deed.INVALID,
    "signature": Deed.INVALID,
    "content": Deed.INVALID,
    "duplicate": Deed.INVALID,
    "rate": Deed.FLOOD,
    "capability": Deed.UNCAPABLE,
}


class Standing(StrEnum):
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
    counts: Mapping[Deed, float] = field(default_factory=dict)
    bans: int = 0
    banned_until: float = 0.0
    ban_reason: str = ""

    def banned(self, now: float) -> bool:
        """Say whether it is banned at `now`."""
        return now < self.banned_until


@dataclass(frozen=True, slots=True)
class Line:
    """One line of a score's explanation: what was counted, how often, and what that adds to the score."""

    deed: Deed
    count: float
    worth: float
    words: str


def faded(score: PeerScore, now: float) -> PeerScore:
    """Return the score with its counts as of `now`."""
    passed_s = max(0.0, now - score.at)
    kept = LEAST ** (passed_s / NUMBERS.score_decay_s)
    counts = {}
    for deed, count in score.counts.items():
        left = count * kept if WEIGHTS[deed].decays else count
        if left >= LEAST:
            counts[deed] = left
    return replace(score, at=max(now, score.at), counts=counts)


def noted(score: PeerScore, deed: Deed, now: float, count: float = 1.0) -> PeerScore:
    """Return the score after a deed, with a ban when it has become too low."""
    score = faded(score, now)
    score = replace(score, counts={**score.counts, deed: score.counts.get(deed, 0.0) + count})
    if score.banned(now) or total(score, now) > NUMBERS.score_graylist:
        return score
    lasts_s = min(NUMBERS.ban_max_s, NUMBERS.ban_s * 2.0 ** min(score.bans, 20))
    worst = min(explained(score, now), key=lambda line: line.worth)
    text = f"{worst.words}: {worst.count:.0f}, worth {worst.worth:.0f}"
    return replace(score, bans=score.bans + 1, banned_until=now + lasts_s, ban_reason=text)


def pardoned(score: PeerScore, now: float) -> PeerScore:
    """Return the score after its ban: the counts that led to it are cleared, the number of bans stays."""
    if not score.banned_until or score.banned(now):
        return score
    counts = {deed: count for deed, count in score.counts.items() if WEIGHTS[deed].weight > 0}
    return replace(score, counts=counts, banned_until=0.0, ban_reason="")


def explained(score: PeerScore, now: float) -> list[Line]:
    """Return the lines that make up the score, the one that lowers it most first."""
    lines = [
        Line(deed, count, WEIGHTS[deed].worth(count), WEIGHTS[deed].words)
        for deed, count in faded(score, now).counts.items()
    ]
    return sorted(lines, key=lambda line: (line.worth, line.deed))


def total(score: PeerScore, now: float) -> float:
    """Return the score at `now`: the sum of its lines, whose positive part is capped as in the original."""
    worths = [line.worth for line in explained(score, now)]
    good = min(NUMBERS.score_topics_max, sum(worth for worth in worths if worth > 0))
    return good + sum(worth for worth in worths if worth < 0)


def standing(score: PeerScore, now: float) -> Standing:
    """Return how the peer is treated."""
    points = total(score, now)
    if score.banned(now) or points <= NUMBERS.score_graylist:
        return Standing.GRAYLISTED
    if points < NUMBERS.score_publish:
        return Standing.NO_PUBLISH
    return Standing.NO_GOSSIP if points < NUMBERS.score_gossip else Standing.GOOD


class Scores:
    """The scores of a bounded number of peers. The one without news for longest is forgotten first, banned ones
    last."""

    def __init__(self, most: int = NUMBERS.score_peers_max) -> None:
        self._most = most
        self._held: dict[str, PeerScore] = {}

    def __len__(self) -> int:
        return len(self._held)

    def of(self, peer: str, now: float) -> PeerScore:
        """Return the score of a peer; a new one's is empty."""
        return pardoned(self._held.get(peer) or PeerScore(peer, now), now)

    def note(self, peer: str, deed: Deed, now: float, count: float = 1.0) -> PeerScore:
        """Count a deed of a peer."""
        score = noted(self.of(peer, now), deed, now, count)
        self._held.pop(peer, None)
        self._held[peer] = score
        if len(self._held) > self._most:
            self._drop(now)
        return score

    def judged(self, peer: str, check: str, rejected: bool, now: float) -> PeerScore:
        """Count a verdict for the neighbour that sent the message."""
        deed = DEED_OF_CHECK.get(check)
        if deed is None or (deed is Deed.INVALID and not rejected):
            return self.of(peer, now)
        return self.note(peer, deed, now)

    def rows(self, now: float) -> list[PeerScore]:
        """Return the scores to store, without peers that had no news for `score_kept_s`."""
        return [score for score in self._held.values() if self._matters(score, now)]

    def restore(self, rows: list[PeerScore]) -> None:
        """Load stored scores."""
        self._held |= {row.peer: row for row in rows[-self._most :]}

    def _matters(self, score: PeerScore, now: float) -> bool:
        return score.banned(now) or now - score.at < NUMBERS.score_kept_s

    def _drop(self, now: float) -> None:
        oldest = next((key for key, score in self._held.items() if not score.banned(now)), None)
        del self._held[oldest if oldest is not None else next(iter(self._held))]
