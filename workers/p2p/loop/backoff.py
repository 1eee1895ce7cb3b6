"""Growing pauses between tries. The clock is an argument."""

from dataclasses import dataclass

from capabilities.rules.backoff import compute_backoff_s


@dataclass(slots=True)
class Backoff:
    """Growing pauses between tries, which a random `fraction` from 0 to 1 makes uneven."""

    first_s: float
    most_s: float
    failed: int = 0
    due_at: float = 0.0

    def record_failure(self, now: float, fraction: float) -> None:
        """Record a failed try and set the time of the next one."""
        pause_s = compute_backoff_s(self.failed, self.first_s, self.most_s)
        self.failed += 1
        self.due_at = now + pause_s * (0.5 + fraction / 2)

    def reset(self) -> None:
        """Reset the pause."""
        self.failed, self.due_at = 0, 0.0
