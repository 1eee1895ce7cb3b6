"""Evictions and pauses: why work leaves a machine for a while, and what it waits for."""

from datetime import datetime
from enum import StrEnum

from capabilities.rules.product import DMS
from capabilities.rules.statements import Statement, statement
from deployments.rules.failures import Cause
from deployments.statements.lists import format_names
from deployments.statements.placement import FailedCheck
from node.pages.rules.formats import format_time_span
from node.pages.rules.local_time import format_clock_time


@statement("owner_uses_gpu")
class OwnerUsesGpu(Statement):
    """Guests leave while a machine's owner uses its GPU."""

    machine: str
    quiet_s: float

    def describe(self) -> str:
        return f"the owner of {self.machine} uses its GPU; guests return {format_time_span(self.quiet_s)} after that"


@statement("owner_took_machine_back")
class OwnerTookMachineBack(Statement):
    """A machine's owner has paused lending, and evicts the guests."""

    machine: str
    until: datetime | None = None
    shows_date: bool = False

    def describe(self) -> str:
        end = format_clock_time(self.until, with_date=self.shows_date) if self.until else "further notice"
        return f"the owner of {self.machine} has taken it back until {end}"


@statement("machine_reclaimed", "{machine} is for its owners now")
class MachineReclaimed(Statement):
    """A machine's guest hours or the notice of its drain are over."""

    machine: str


@statement("machine_being_drained")
class MachineBeingDrained(Statement):
    """A machine is being emptied. `note` is from its operator."""

    machine: str
    note: str = ""

    def describe(self) -> str:
        return f"{self.machine} is being drained" + (f": {self.note}" if self.note else "")


@statement("machine_not_offered", "{machine} is no longer offered")
class MachineNotOffered(Statement):
    """A paused instance cannot resume on its machine."""

    machine: str


@statement("contract_over", "its contract has ended")
class ContractOver(Statement):
    """The contract under which an instance was placed has ended."""


class Continuation(StrEnum):
    """Where a paused instance continues."""

    ANYWHERE = "anywhere"  # a job with results
    SAME_MACHINE = "same_machine"  # a kept container


@statement("services_paused")
class ServicesPaused(Statement):
    """Instances stop until their machines are available again. A provider names no `continuation`."""

    services: tuple[str, ...]
    machines: tuple[str, ...]
    reason: Statement
    cause: Cause | None
    deployment_id: str
    continuation: Continuation | None = None

    def describe(self) -> str:
        text = f"{self.reason}: pausing {format_names(self.services)}"
        if self.continuation is Continuation.ANYWHERE:
            return f"{text}. It continues with its results there, or on another machine that has capacity"
        if self.continuation is Continuation.SAME_MACHINE:
            return (
                f"{text}. It waits for its machine, which keeps the containers' files; "
                f"{DMS} deployments move {self.deployment_id[:8]} starts it elsewhere without them"
            )
        return text


@statement("deployment_paused")
class DeploymentPaused(Statement):
    """The status changes, because instances are paused."""

    services: tuple[str, ...]
    machines: tuple[str, ...]
    cause: Cause | None = None

    def describe(self) -> str:
        return f"paused: {format_names(self.services)}"


@statement("paused_until_resumed")
class PausedUntilResumed(Statement):
    """A job waits to be resumed by its provider."""

    service: str
    machine: str
    reason: Statement | None = None

    def describe(self) -> str:
        return f"{self.service} is paused, and continues afterwards" + (
            f": {self.reason}" if self.reason else ""
        )


@statement("paused_until_bid")
class PausedUntilBid(Statement):
    """Paused instances keep asking their machine for a bid."""

    services: tuple[str, ...]
    check: FailedCheck | None = None

    def describe(self) -> str:
        return f"{format_names(self.services)} is paused, and waits for its machine: {self.check or 'it does not bid'}"


@statement("machine_free_again", "its machine is free again")
class MachineFreeAgain(Statement):
    """A provider resumes an evicted job by itself."""


@statement("machine_bids_again", "its machine takes it again")
class MachineBidsAgain(Statement):
    """The machine of a paused instance has won a round."""


@statement("fetching_results", "fetching the results of {service} from {machine}, to continue with them")
class FetchingResults(Statement):
    """A job continues elsewhere once this site has its results."""

    service: str
    machine: str


@statement("results_out_of_reach")
class ResultsOutOfReach(Statement):
    """A job cannot continue elsewhere with its newest results."""

    obstacle: Statement
    deployment_id: str

    def describe(self) -> str:
        command = f"{DMS} deployments move {self.deployment_id[:8]} --from-copy"
        return f"{self.obstacle}; {command} continues from the last copy of its results"
