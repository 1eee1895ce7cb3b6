"""Probes of members, own and relayed, and how far a slow node trusts its failed ones."""

from __future__ import annotations

from collections import OrderedDict
from dataclasses import dataclass
from typing import Final


@dataclass(slots=True)
class LocalHealth:
    """How much a node doubts itself: from 0 to `most`. Its probes, timeouts and suspicions take `factor` times as
    long."""

    most: int
    score: int = 0

    @property
    def factor(self) -> int:
        """The factor for this node's own timeouts."""
        return 1 + self.score

    def record_answered_probe(self) -> None:
        """Note that a probe was answered in time."""
        self.score = max(0, self.score - 1)

    def record_unanswered_probe(self, relay_count: int, nack_count: int) -> None:
        """Note that a probe was not answered. `relay_count` others probed for this node; `nack_count` of them
        reported no answer either.

        A report in time shows that this node's own connection works, even if others are silent: in a network that was
        cut in two, others are silent as well. Without any report, the fault is probably here.
        """
        if not nack_count:
            self.score = min(self.most, self.score + max(1, relay_count))

    def record_refutation(self) -> None:
        """Note that somebody suspected this node, and that it had to refute that."""
        self.score = min(self.most, self.score + 1)

    def record_stall(self) -> None:
        """Note that this node did not get to run for a while."""
        self.score = min(self.most, self.score + 2)


RELAYED_MAX: Final = 256


@dataclass(slots=True)
class MemberProbe:
    """A probe of one member: first direct, then again and through `asked` others, until `over_at`. `tries`: how many
    probes since `began` had no answer before."""

    sequence: int
    member: str
    sent: float
    began: float
    tries: int
    relay_at: float
    over_at: float
    asked: int = 0
    told: int = 0
    relayed: bool = False

    def extend_deadlines(self, seconds: float) -> None:
        """Extend the probe by the time in which this node did not listen."""
        self.relay_at += seconds
        self.over_at += seconds


@dataclass(frozen=True, slots=True)
class RelayedProbe:
    """A probe on behalf of `asker`, who is told when there is no answer by `until`."""

    asker: str
    sequence: int
    subject: str
    until: float


class RelayedProbes:
    """The probes on behalf of others, by this node's sequence number. Beyond `RELAYED_MAX` the oldest is dropped."""

    def __init__(self) -> None:
        self._held: OrderedDict[int, RelayedProbe] = OrderedDict()

    def __len__(self) -> int:
        return len(self._held)

    def put(self, sequence: int, relayed: RelayedProbe) -> None:
        """Remember for whom a probe is made."""
        self._held[sequence] = relayed
        if len(self._held) > RELAYED_MAX:
            self._held.popitem(last=False)

    def pop_answered(self, sequence: int, by: str) -> RelayedProbe | None:
        """Remove the probe that `by` has answered, and return it."""
        held = self._held.get(sequence)
        return self._held.pop(sequence) if held is not None and held.subject == by else None

    def pop_overdue(self, now: float) -> list[RelayedProbe]:
        """Remove the probes whose time is over, and return them."""
        late = [key for key, held in self._held.items() if held.until <= now]
        return [self._held.pop(key) for key in late]

    def find_next_deadline(self) -> float | None:
        """Return when the time of the first probe is over."""
        return next(iter(self._held.values())).until if self._held else None
