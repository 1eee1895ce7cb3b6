"""Token buckets in the cache: all processes together may spend a burst, and then at a steady rate."""

import math
import time
from collections.abc import Callable

from django.core.cache import cache

from capabilities.limits.locks import hold_cache_lock
from capabilities.rules.cache import LruCache

KNOWN_MAX = 4096
# The tokens in a bucket, and when they were counted.
BucketLevel = tuple[float, float]


class SharedBuckets:
    """A bucket for each key. It begins with `burst` tokens and gains `per_s` each second.

    The cache drops a bucket when it is full again, so made-up keys do not pile up.
    """

    def __init__(self, name: str, per_s: float, burst: float, clock: Callable[[], float] = time.time) -> None:
        self._name, self.per_s, self.burst, self._clock = name, per_s, burst, clock
        self._last_levels: LruCache[str, BucketLevel] = LruCache(KNOWN_MAX)

    def estimate_remaining(self, key: str = "") -> float:
        """Return how many tokens are left at most. This asks nobody: `spend` learns what other processes spent."""
        return self._compute_level(self._last_levels.get(key), self._clock())

    def spend(self, key: str = "", *, needs: float = -math.inf, tokens: int = 1) -> float | None:
        """Take tokens, also in advance, and return in how many seconds they are there.

        Take none and return None if the bucket has fewer tokens than `needs`.
        """
        name = f"bucket:{self._name}:{key}"
        with hold_cache_lock(name):
            now = self._clock()
            left = self._compute_level(cache.get(name), now)
            if enough := left >= needs:
                left -= tokens
                cache.set(name, (left, now), math.ceil((self.burst - left) / self.per_s))
            self._last_levels.put(key, (left, now))
        return max(0.0, -left / self.per_s) if enough else None

    def _compute_level(self, level: BucketLevel | None, now: float) -> float:
        # A clock that was set back must not keep a bucket empty.
        if level is None or now < level[1]:
            return self.burst
        return min(self.burst, level[0] + (now - level[1]) * self.per_s)
