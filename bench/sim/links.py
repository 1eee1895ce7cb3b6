"""Links between simulated nodes: how long a message takes, which are lost, who is cut off from whom.

Delays are log-normal, and connections open on demand.
"""

from __future__ import annotations

import math
import random
from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Delays:
    """One way, log-normal: half of the messages take less than `median_s`; `spread` is sigma of the logarithm."""

    median_s: float
    spread: float

    def draw(self, chance: random.Random) -> float:
        """Return one delay in seconds."""
        return self.median_s * math.exp(self.spread * chance.gauss(0.0, 1.0))


CONTINENT = Delays(0.015, 0.5)
# One in a hundred takes over 160 ms: the far side of the earth, or a home line that is busy.
WORLD = Delays(0.040, 0.6)


class Links:
    """What becomes of messages. `sides`: nodes of different sides do not reach each other; all are on side 0."""

    def __init__(self, chance: random.Random, delays: Delays = WORLD, loss: float = 0.0) -> None:
        self.chance, self.delays, self.loss = chance, delays, loss
        self.sides: dict[str, int] = {}

    def takes_s(self, source: str, other: str) -> float | None:
        """Return how long a message takes, None when it is lost."""
        if self.loss and self.chance.random() < self.loss:
            return None
        if self.sides and self.sides.get(source, 0) != self.sides.get(other, 0):
            return None
        return self.delays.draw(self.chance)
