"""Links between simulated nodes: how long a message takes.

Delays are log-normal, and connections open on demand.
"""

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


# One in a hundred takes over 160 ms: the far side of the earth, or a home line that is busy.
WORLD = Delays(0.040, 0.6)
