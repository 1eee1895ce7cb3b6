"""Values of ensemble fields that `run` needs. They stand apart, because the readers take long to load."""

from enum import StrEnum
from typing import Final

LIMIT: Final = "limit"
OFFER: Final = "offer"
# A limit for the disk only: the space that is free, within the quotas and the reserve of the machine's owner.
FREE: Final = "free"


class IfRunning(StrEnum):
    """The fate of a scheduled run while the last one has not ended."""

    SKIP = "skip"
    QUEUE = "queue"
    REPLACE = "replace"


class IfMissed(StrEnum):
    """The runs that a schedule makes up for after the site was down."""

    ONCE = "once"
    SKIP = "skip"
    ALL = "all"
