"""Leases: how long a provider runs an instance without hearing from the orchestrator.

An instance has a lease while it may move to another site: until it has started, and after that if its ensemble node has
`failure_recovery: redeploy`. A lease counts from the newest message that the site may have received. So a silent site
gets no further lease, and counts as lost once its last lease, and the time to stop, must be over.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta

from capabilities.config.numbers import NUMBERS

DEFAULT_LEASE = timedelta(seconds=NUMBERS.job_lease_s)
LOST_TIMEOUT = timedelta(seconds=NUMBERS.part_lost_s)
LOST_TIMEOUT_WHILE_STARTING = 2 * LOST_TIMEOUT + timedelta(seconds=NUMBERS.part_ask_timeout_s)


def compute_lease_slack(bid_took: timedelta) -> timedelta:
    """Return by how much a part's lease is longer than usual, because its bid has shown that a site is slow."""
    longest = timedelta(seconds=NUMBERS.job_lease_busy_max_s)
    return max(timedelta(), min(NUMBERS.job_lease_bid_times * bid_took, longest) - DEFAULT_LEASE)


def compute_lost_timeout(*, starts: bool, slack: timedelta = timedelta()) -> timedelta:
    """Return after which silence a site counts as lost.

    While it `starts` something, requests give it a lease too, and it may have got one long after its last answer.
    """
    return LOST_TIMEOUT_WHILE_STARTING + 2 * slack if starts else LOST_TIMEOUT + slack


@dataclass(frozen=True, slots=True)
class LeasedInstance:
    """A live instance with a lease."""

    redeploys: bool  # it keeps its lease for ever, not only until it has started
    wanted: bool  # it stands by or runs; one that only holds room needs no lease yet


@dataclass(frozen=True, slots=True)
class PartLease:
    """The lease that the orchestrator's messages give to a part."""

    leased: Sequence[LeasedInstance]
    heard_at: datetime
    length_s: float
    slack: timedelta = timedelta()

    @property
    def seconds(self) -> float:
        """For how long the site may run leased instances without hearing from this one."""
        return self.length_s + self.slack.total_seconds()

    def is_given_up(self, now: datetime) -> bool:
        """Say whether the site gets no further lease until it is heard of: its instances will move."""
        return (
            any(instance.wanted for instance in self.leased)
            and self.heard_at < now - LOST_TIMEOUT - self.slack
        )

    def compute_poll_lease_s(self, now: datetime) -> float | None:
        """Return the lease that a request for the job's state gives; None if it gives none.

        What is redeployed counts as lost before such a lease would end, so only answers to reports renew its lease.
        """
        redeploys = any(instance.redeploys for instance in self.leased)
        return None if redeploys or self.is_given_up(now) else self.seconds

    def compute_next_poll_at(self, now: datetime) -> datetime:
        """Return when to ask the site for its job's state if it does not report: often enough to renew the lease."""
        starts = any(not instance.redeploys for instance in self.leased)
        return (
            now + (DEFAULT_LEASE / 3 if starts else timedelta(seconds=NUMBERS.part_poll_s)) + self.slack / 3
        )
