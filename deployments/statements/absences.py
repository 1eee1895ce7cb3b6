"""Machines and sites that do not answer, and what becomes of their work."""

from datetime import datetime

from capabilities.rules.statements import Statement, statement
from deployments.rules.failures import Cause
from deployments.statements.lists import format_names
from node.pages.rules.formats import format_time_span
from node.pages.rules.local_time import format_clock_time


@statement("waiting_for_machine")
class WaitingForMachine(Statement):
    """Work is on a machine that does not answer. If it `may_run`, it was running at the last contact."""

    machine: str
    since: datetime
    is_announced: bool
    shows_date: bool = False
    may_run: bool = False

    def describe(self) -> str:
        state = "offline" if self.is_announced else "unreachable"
        absence = f"{state} since {format_clock_time(self.since, with_date=self.shows_date)}"
        if not self.may_run:
            return f"waiting for {self.machine}, {absence}"
        return f"{self.machine} has been {absence}; the work keeps running there unless the machine itself is off"


@statement("services_written_off")
class ServicesWrittenOff(Statement):
    """Instances count as ended, although their machines have not confirmed it."""

    services: tuple[str, ...]
    machines: tuple[str, ...]
    reason: Statement
    cause: Cause

    def describe(self) -> str:
        return f"{format_names(self.services)}: {self.reason}"


@statement("own_machine_lost", "its machine {machine} is lost")
class OwnMachineLost(Statement):
    """A machine of this site has been silent for longer than its lease."""

    machine: str


@statement("own_machine_given_up", "its machine {machine} was given up")
class OwnMachineGivenUp(Statement):
    """A machine of this site is not expected back."""

    machine: str


@statement("site_silent")
class SiteSilent(Statement):
    """A site sends no reports. `error` is that of the last message to it."""

    silent_s: float
    error: str = ""

    def describe(self) -> str:
        return f"silent for {format_time_span(self.silent_s)}: {self.error or 'no reports'}"


@statement("site_counts_as_lost")
class SiteCountsAsLost(Statement):
    """Any lease that a site may hold has expired."""

    site: str
    machines: tuple[str, ...]
    reason: Statement

    def describe(self) -> str:
        return (
            str(self.reason) if isinstance(self.reason, SiteAgreementEnded) else f"{self.site}: {self.reason}"
        )


@statement("site_lease_over", "{site} is lost, and its lease is over")
class SiteLeaseOver(Statement):
    """A lost site must have stopped its leased instances."""

    site: str


@statement("site_silent_too_long", "{site} has been silent since {since:%Y-%m-%d %H:%M} UTC")
class SiteSilentTooLong(Statement):
    """There is no point in waiting for a lost site."""

    site: str
    since: datetime


@statement("site_agreement_ended")
class SiteAgreementEnded(Statement):
    """Two sites no longer work with each other."""

    site: str
    by_other_site: bool = False

    def describe(self) -> str:
        if self.by_other_site:
            return f"{self.site} has ended its agreement with this site"
        return f"this site has ended its agreement with {self.site}"


@statement(
    "may_run_twice",
    "it continues from the last copy of its results, and may run twice until {machine} is reached",
)
class MayRunTwice(Statement):
    """A job continues without waiting for its machine."""

    machine: str


@statement("stop_waits_for_machine")
class StopWaitsForMachine(Statement):
    """A machine of this site gets a stop request when it returns."""

    machine: str
    is_announced: bool

    def describe(self) -> str:
        state = "offline" if self.is_announced else "lost"
        return f"{self.machine} is {state}: what may still run there is removed when it is back"


@statement(
    "stop_waits_for_site",
    "{site} could not be reached ({error}): it will be told to stop as soon as it answers",
)
class StopWaitsForSite(Statement):
    """A site gets a stop request when it answers."""

    site: str
    error: str


@statement("stop_overdue")
class StopOverdue(Statement):
    """A site answers, but has not stopped its part."""

    site: str
    limit_s: float

    def describe(self) -> str:
        return (
            f"{self.site} has not stopped its part within {format_time_span(self.limit_s)}: it is asked again"
        )


@statement("managing_site_silent")
class ManagingSiteSilent(Statement):
    """A provider ends work whose lease is over."""

    silent_s: float

    def describe(self) -> str:
        return f"its managing site was silent for {format_time_span(self.silent_s)}"


@statement("reservation_expired", "its managing site did not start it before the reservation expired")
class ReservationExpired(Statement):
    """A provider releases capacity that was never used."""


@statement("offline_limit_reached")
class OfflineLimitReached(Statement):
    """A provider pauses work whose managing site is away for too long."""

    limit_s: float

    def describe(self) -> str:
        return f"its site was offline for more than {format_time_span(self.limit_s)}"


@statement("offline_budget_used", "it used up its share of the budget while its site was offline")
class OfflineBudgetUsed(Statement):
    """A provider pauses work that its managing site may no longer pay for."""
