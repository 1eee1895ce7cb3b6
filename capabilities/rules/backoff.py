"""Pauses that grow with each retry. Standard library only, because the launcher uses it."""

import math
from typing import Final

# Any pause has reached its maximum by then, and a power without a bound would overflow.
RETRIES_COUNTED_MAX: Final = 64


def compute_backoff_s(retries: int, first_s: float, max_s: float = math.inf, *, factor: float = 2.0) -> float:
    """Return the pause before the next retry, after `retries` earlier ones."""
    return min(first_s * math.pow(factor, min(retries, RETRIES_COUNTED_MAX)), max_s)
