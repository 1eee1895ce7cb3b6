"""The lease of a site's leader: who may act for the site, and when another host may take over.

The leader raises the counter of one row. It may act for `lead_s` after a committed renewal began. Another host takes
the row when the counter has stood still for `takeover_s`, which is longer. Each counts on its own clock, so no clocks
are compared. This holds only if the database loses no committed write.
"""

import os
import time
from dataclasses import dataclass
from typing import Final

from capabilities.config.numbers import NUMBERS

# The supervisor gives it to the leader's processes.
TERM_VARIABLE: Final = "DMS_TERM"
# The first half of the key of an advisory lock, whose second half is a term.
LOCK_CLASS: Final = 0x646D73
MARK_SESSION: Final = f"SELECT pg_advisory_lock_shared({LOCK_CLASS}, %s::integer)"
IS_TERM: Final = "SELECT 1 FROM node_leadership WHERE term = %s"
# After an outage of the database, the leader gets so many looks of the others to renew its lease first.
MIN_POLLS_BEFORE_TAKEOVER: Final = 3


def read_boot_clock_s() -> float:
    """Return the seconds since this machine's start, including time in suspension. Leases count on this clock."""
    return time.clock_gettime(time.CLOCK_BOOTTIME)


def get_own_leader_term() -> int:
    """Return the term in which this process acts for a site with several hosts; 0 in any other process."""
    return int(os.environ.get(TERM_VARIABLE) or 0)


@dataclass(frozen=True, slots=True)
class LeaderLease:
    """The row, as a machine has read it. `holder` and `successor` are peer ids; `broker` is `HOST:PORT`."""

    term: int
    counter: int
    holder: str
    successor: str = ""
    released: bool = False
    url: str = ""
    broker: str = ""


class LeaderCandidate:
    """A host that does not lead. It follows the row, and says when it may take it."""

    def __init__(self, peer_id: str) -> None:
        self._peer_id = peer_id
        self._seen: tuple[int, int] | None = None
        self._still_since_s = 0.0
        self._polls = 0

    def record_failed_poll(self) -> None:
        """Note that the database has not answered."""
        self._polls = 0

    def can_take_lease(self, lease: LeaderLease, at_s: float) -> bool:
        """Note a look at the row that has ended at `at_s`, and say whether this host may lead."""
        first = self._seen is None
        if self._seen != (lease.term, lease.counter):
            self._seen, self._still_since_s = (lease.term, lease.counter), at_s
        self._polls += 1
        if lease.released and lease.successor in ("", self._peer_id):
            return True
        # The lock of its home shows that the processes of its own last term have ended.
        if first and lease.holder == self._peer_id and not lease.released:
            return True
        return self._polls >= MIN_POLLS_BEFORE_TAKEOVER and at_s - self._still_since_s >= NUMBERS.takeover_s
