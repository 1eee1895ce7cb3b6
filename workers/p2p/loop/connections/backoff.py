"""Growing pauses between tries. The clock is an argument."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(slots=True)
class Backoff:
    """Growing pauses between tries, which a random `fraction` from 0 to 1 makes uneven."""

    first_s: float
    most_s: float
    failed: int = 0
    due_at: float = 0.0

    def record_failure(self, now: float, fraction: float) -> None:
        """Record a failed try and set the time of the next one."""
        pause_s = min(self.most_s, self.first_s * float(2 ** min(self.failed, 16)))
        self.failed += 1
        self.due_at = now + pause_s * (0.5 + fraction / 2)

    def reset(self) -> None:
        """Reset the pause."""
        self.failed, self.due_at = 0, 0.0
