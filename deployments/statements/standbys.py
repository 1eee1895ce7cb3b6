"""Why standbys are placed, activated or retired."""

from dataclasses import dataclass

from capabilities.rules.statements import Statement, statement
from deployments.statements.groups import format_group_names
from deployments.statements.placement import FailedCheck
from node.pages.rules.formats import format_count


@dataclass(frozen=True)
class StandbyCount:
    """How many standbys a group has and needs."""

    group: str
    existing: int
    needed: int


@statement("standbys_missing")
class StandbysMissing(Statement):
    """Groups lack standbys. `check` is the first reason."""

    counts: tuple[StandbyCount, ...]
    check: FailedCheck | None = None

    def describe(self) -> str:
        text = ", ".join(
            f"{format_group_names([count.group])} has {count.existing} of {format_count(count.needed, 'standby')}"
            for count in self.counts
        )
        return f"{text}: {self.check}" if self.check else text


@statement("standby_machine_chosen")
class StandbyMachineChosen(Statement):
    """The bidding round for a standby is decided."""

    group: str
    machine: str

    def describe(self) -> str:
        return f"{self.machine} has capacity for a standby of {format_group_names([self.group])}"


@statement("standby_takes_over")
class StandbyTakesOver(Statement):
    """A standby becomes the new instance of its group."""

    group: str
    machine: str
    reason: Statement

    def describe(self) -> str:
        return f"{self.reason}: the standby on {self.machine} takes over {format_group_names([self.group])}"


@statement("primary_lost", "{host} is lost")
class PrimaryLost(Statement):
    """The site or the machine of a group is lost."""

    host: str


@statement("primary_refused", "{machine} does not take it")
class PrimaryRefused(Statement):
    """The former machine of a group does not bid."""

    machine: str


@statement("primary_on_standby_machine")
class PrimaryOnStandbyMachine(Statement):
    """A standby must be on another machine than its group."""

    group: str
    machine: str

    def describe(self) -> str:
        return f"{format_group_names([self.group])} runs on {self.machine} now"


@statement("needs_standby", "they lack a standby")
class NeedsStandby(Statement):
    """A group has too few standbys."""


@statement("kept_as_standby", "they are a standby")
class KeptAsStandby(Statement):
    """Instances are prepared, and not started."""


@statement("standby_unneeded", "the standby is no longer needed")
class StandbyUnneeded(Statement):
    """A group has more standbys than it needs."""


@statement("standby_outdated", "the standby does not have what runs now")
class StandbyOutdated(Statement):
    """A standby is incomplete, or of another version."""


@statement("standby_yields", "what is to run comes first")
class StandbyYields(Statement):
    """A standby gives its reservation up while a primary is placed."""


@statement("standby_gone", "its site no longer has it")
class StandbyGone(Statement):
    """The site of a standby has ended it."""


@statement("no_other_standby_machine", "no other machine bids for the standby")
class NoOtherStandbyMachine(Statement):
    """The machine of a failed standby may be asked again."""
