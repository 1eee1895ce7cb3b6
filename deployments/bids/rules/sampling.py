"""The sample of providers that answer a bid request: large enough for good bids in a network of any size.

Each provider has a lot for each request: a number from 0 to 1, made from the two ids. A provider cannot choose it,
because its id existed before the request. Each wave of the request names a rate. Providers whose lot is below the rate,
and that were not in an earlier wave, answer if they can. The number of good bids tells the orchestrator how large the
next wave has to be. The waves end with enough bids, or when all providers have been asked.
"""

import hashlib
from dataclasses import dataclass
from typing import Any, Final, Self

from capabilities.config.numbers import NUMBERS
from deployments.bids.rules.documents import WaveDocument

EVERYBODY: Final = 1.0
_WIDE: Final = 2.0**64


def compute_lot(request_id: str, node_id: str) -> float:
    """Return the lot of a provider for a request: from 0 to below 1, the same on every site that computes it."""
    key = hashlib.blake2b(request_id.encode(), digest_size=32).digest()
    drawn = hashlib.blake2b(node_id.encode(), key=key, digest_size=8).digest()
    return (int.from_bytes(drawn, "big") >> 11) / (_WIDE / 2048)


@dataclass(frozen=True, slots=True)
class Wave:
    """A wave of a bid request: it asks the providers whose lot is at least `above` and below `rate`."""

    number: int
    above: float
    rate: float

    def includes_provider(self, request_id: str, node_id: str) -> bool:
        """Return whether a provider should answer in this wave."""
        return self.above <= compute_lot(request_id, node_id) < self.rate

    def document(self) -> WaveDocument:
        """Return the wave as a request carries it."""
        return {"Wave": self.number, "Above": self.above, "Rate": self.rate}

    @classmethod
    def parse(cls, body: Any) -> Self:
        """Read the wave of a request; raise ValueError, which says what is wrong."""
        if not isinstance(body, dict):
            raise ValueError("a wave is an object")
        number, above, rate = body.get("Wave"), body.get("Above"), body.get("Rate")
        if type(number) is not int or number < 0:
            raise ValueError("Wave is a whole number from 0")
        if not isinstance(above, int | float) or not isinstance(rate, int | float):
            raise ValueError("Above and Rate are numbers")
        if not 0 <= above < rate <= EVERYBODY:
            raise ValueError("0 <= Above < Rate <= 1")
        return cls(number, float(above), float(rate))


@dataclass(frozen=True, slots=True)
class BidTally:
    """The orchestrator's count for a bid request.

    `wanted` is the number of bids that are enough, `known` about how many providers there are, `good` the number of
    good bids so far, and `answers` that of all answers.
    """

    wanted: int
    known: int
    wave: Wave
    good: int = 0
    answers: int = 0

    @property
    def has_enough(self) -> bool:
        """Whether no further wave is needed."""
        return self.good >= self.wanted or self.wave.rate >= EVERYBODY


def start_tally(wanted: int, provider_count: int) -> BidTally:
    """Return the tally with a request's first wave, which asks a few more providers than bids are wanted.

    `provider_count` is about how many providers there are. If it is too high, the first wave is too small, and later
    ones correct that. If it is too low, the first wave is too large by the same factor.
    """
    if wanted < 1:
        raise ValueError(f"{wanted} bids wanted; at least 1")
    rate = min(EVERYBODY, wanted * NUMBERS.sample_first_factor / max(1, provider_count))
    return BidTally(wanted, provider_count, Wave(0, 0.0, rate))


def count_response(tally: BidTally, *, good: bool) -> BidTally:
    """Return the tally with one more answer; `good` says whether it is a good bid."""
    return BidTally(tally.wanted, tally.known, tally.wave, tally.good + good, tally.answers + 1)


def plan_next_wave(tally: BidTally) -> BidTally | None:
    """Return the tally with the next wave; None if there are enough bids or all providers were asked.

    The rate grows in proportion to the missing bids, and a little more to allow for chance. It grows at most by the
    factor `sample_growth_max`, because few answers say little about the number of providers.
    """
    if tally.has_enough:
        return None
    last = tally.wave
    growth = NUMBERS.sample_growth_max
    if tally.good:
        growth = min(growth, max(NUMBERS.sample_growth, tally.wanted / tally.good))
    rate = min(EVERYBODY, last.rate * growth)
    return BidTally(
        tally.wanted, tally.known, Wave(last.number + 1, last.rate, rate), tally.good, tally.answers
    )


def entitled(request_id: str, node_id: str, wave: Wave, *, known_since: float | None, asked_at: float) -> str:
    """Return why a bid does not count; empty if it counts.

    An attacker could create new ids until one is drawn. So a bid counts only if this site knew the bidder before it
    sent the request.
    """
    if not compute_lot(request_id, node_id) < wave.rate:
        return "it was not asked: its lot is not within the waves so far"
    if known_since is None or known_since > asked_at:
        return "it became a member only after the request was sent"
    return ""
