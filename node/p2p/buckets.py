"""Token buckets: they allow a burst and then a steady rate. The clock is an argument."""

from collections import OrderedDict
from collections.abc import Hashable
from dataclasses import dataclass, field


@dataclass(slots=True)
class TokenBucket:
    """A bucket for `burst` tokens that gains `per_s` each second and begins full. A clock that goes back adds
    none."""

    per_s: float
    burst: float
    _left: float = field(init=False)
    _at: float = field(init=False, default=0.0)

    def __post_init__(self) -> None:
        self._left = self.burst

    def count_tokens(self, now: float) -> float:
        """Return the number of tokens; negative when some were spent in advance."""
        if now > self._at:
            self._left = min(self.burst, self._left + (now - self._at) * self.per_s)
            self._at = now
        return self._left

    def take(self, now: float) -> bool:
        """Take a token if there is one. A failed attempt takes nothing from later callers."""
        enough = self.count_tokens(now) >= 1.0
        if enough:
            self._left -= 1.0
        return enough

    def spend(self, now: float, count: float = 1.0) -> float:
        """Take `count` tokens, also in advance, and return in how many seconds they are there. So callers queue
        up."""
        self._left = self.count_tokens(now) - count
        return max(0.0, -self._left / self.per_s)

    def refund(self) -> None:
        """Put back a token that was spent in advance and not used, so that nobody waits for it."""
        self._left += 1.0


class KeyedTokenBuckets:
    """A bucket for each key.

    Beyond `max_keys` keys, the one idle for longest is forgotten. A forgotten key begins with a full bucket again, so
    `max_keys` must exceed the number of keys in use at once.
    """

    def __init__(self, per_s: float, burst: float, max_keys: int) -> None:
        self.per_s, self.burst, self._max_keys = per_s, burst, max_keys
        self._held: OrderedDict[Hashable, TokenBucket] = OrderedDict()

    def __len__(self) -> int:
        return len(self._held)

    def get_bucket(self, key: Hashable) -> TokenBucket:
        """Return the bucket of a key."""
        bucket = self._held.get(key)
        if bucket is not None:
            self._held.move_to_end(key)
            return bucket
        bucket = self._held[key] = TokenBucket(self.per_s, self.burst)
        if len(self._held) > self._max_keys:
            self._held.popitem(last=False)
        return bucket
