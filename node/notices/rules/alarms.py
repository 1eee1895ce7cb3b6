"""When a disk counts as full, and a certificate as about to end."""

from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Final

DISK_FULL_PERCENT: Final = 85
# The gap keeps a disk that swings around the mark from making a notice each time.
DISK_RESOLVED_PERCENT: Final = 80
CERTIFICATE_WARNING: Final = timedelta(days=14)
# Proxies renew a certificate when a third of its time is left, and some certificates last only hours.
CERTIFICATE_DIVISOR: Final = 6


def compute_disk_used_percent(used_bytes: int, free_bytes: int) -> int:
    """Return how full a disk is. As for `df`, blocks that are reserved for root are no room."""
    return used_bytes * 100 // (used_bytes + free_bytes) if used_bytes else 0


@dataclass(frozen=True, slots=True)
class CertificateValidity:
    """The time in which a certificate is valid."""

    begins_at: datetime
    ends_at: datetime

    def expires_soon(self, now: datetime) -> bool:
        """Say whether it should have been renewed by now."""
        lifetime = self.ends_at - self.begins_at
        return self.ends_at - now <= min(CERTIFICATE_WARNING, lifetime / CERTIFICATE_DIVISOR)
