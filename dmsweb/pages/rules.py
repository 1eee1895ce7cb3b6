"""The remaining lifetime of something as a bar on a logarithmic scale."""

import math
from datetime import datetime
from typing import Final

WIDTH: Final = 200.0
HOUR_S: Final = 3_600.0
DAY_S: Final = 24 * HOUR_S
LONGEST_S: Final = 2 * 365 * DAY_S
# There is no mark for a week: its name would overlap that of the month.
MARKS: Final = (
    ("1 h", HOUR_S),
    ("1 d", DAY_S),
    ("1 mo", 30 * DAY_S),
    ("1 y", 365 * DAY_S),
)


def compute_lifetime_position(left_s: float) -> float:
    """Return the position of `left_s` seconds on the bar, 0 to `WIDTH`. Longer times are at the end of the bar."""
    at = math.log1p(max(0.0, left_s) / HOUR_S) / math.log1p(LONGEST_S / HOUR_S)
    return round(min(1.0, at) * WIDTH, 1)


def compute_lifetime_bar_length(expires_at: datetime, now: datetime) -> float:
    """Return the length of the bar for something that ends at `expires_at`."""
    return compute_lifetime_position((expires_at - now).total_seconds())


def list_lifetime_marks() -> list[tuple[str, float]]:
    """Return the name and position of each mark of the bar."""
    return [(name, compute_lifetime_position(seconds)) for name, seconds in MARKS]
