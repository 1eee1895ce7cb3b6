"""The units in which the use of resources is counted."""

from datetime import datetime, timedelta
from typing import Final

HOUR: Final = timedelta(hours=1)
MIB: Final = 1 << 20


def truncate_to_hour(moment: datetime) -> datetime:
    """Return the beginning of the hour."""
    return moment.replace(minute=0, second=0, microsecond=0)
