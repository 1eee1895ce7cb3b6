"""Limits the refusals that one address may cause, across all processes of the site.

Refusals are limited because each costs a signature check and a row of the audit log, and the sender needs no account.
"""

import math
import time
from collections.abc import Callable
from dataclasses import dataclass
from http import HTTPStatus

from capabilities.limits.buckets import SharedBuckets
from capabilities.rules.refusal import Refusal
from node.actors.rules.limits import compute_rate_limit_key


class RefusalLimiter:
    """A token bucket per address, which holds `burst` refusals and refills at `per_s` a second.

    The shared cache is read only on a refusal, so each process blocks an address only after it has itself seen one
    refusal over the limit.
    """

    def __init__(self, per_s: float, burst: float, clock: Callable[[], float] = time.time) -> None:
        self._buckets = SharedBuckets("refusals", per_s, burst, clock)

    def count_remaining(self, address: str) -> float:
        """Return how many refusals the address may still cause."""
        return self._buckets.estimate_remaining(compute_rate_limit_key(address))

    def require_below_limit(self, address: str) -> None:
        """Raise Refusal `too_many_refusals`, with the time to wait, when the address has caused too many."""
        if (remaining := self.count_remaining(address)) < 1:
            wait_s = math.ceil((1 - remaining) / self._buckets.per_s)
            raise Refusal(
                "too_many_refusals",
                f"too many messages from {compute_rate_limit_key(address)} have been refused",
                status=429,
                hint=f"wait {wait_s} s; the earlier refusals said what was missing",
                retry_after_s=wait_s,
            )

    def record_refusal(self, address: str) -> None:
        """Count one refusal."""
        self._buckets.spend(compute_rate_limit_key(address))


@dataclass(frozen=True, slots=True)
class RemoteCaller:
    """A sender's address. `with caller:` counts a Refusal raised in the block against it, except for a 5xx."""

    address: str
    limiter: RefusalLimiter | None = None

    def require_below_limit(self) -> None:
        """Raise Refusal `too_many_refusals` when the address has caused too many."""
        if self.limiter is not None:
            self.limiter.require_below_limit(self.address)

    def __enter__(self) -> None:
        """Enter the block."""

    def __exit__(self, kind: object, error: object, trace: object) -> None:
        """Count the refusal that ended the block, if one did."""
        if self.limiter is None or not isinstance(error, Refusal):
            return
        if error.status < HTTPStatus.INTERNAL_SERVER_ERROR:
            self.limiter.record_refusal(self.address)
