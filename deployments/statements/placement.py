"""Bidding rounds, and why they find no machine."""

from collections.abc import Sequence

from capabilities.rules.statements import Statement, statement
from deployments.rules.reasons import ReasonLine, describe_reason, exceeds_all_machines, sort_reasons
from deployments.statements.groups import format_group_names, is_unnamed_group
from deployments.statements.lists import format_names
from node.pages.rules.formats import format_count


@statement("failed_check")
class FailedCheck(Statement):
    """Why a machine or a site does not bid, in its own words. `check` is that of its `ReasonLine`."""

    check: str
    message: str

    def describe(self) -> str:
        return self.message


def build_failed_check(line: ReasonLine) -> FailedCheck:
    """Return the statement for a line of `Deployment.reasons`."""
    return FailedCheck(line.get("check", ""), describe_reason(line)[:1000])


@statement("machines_chosen")
class MachinesChosen(Statement):
    """The bidding round is decided."""

    machines: tuple[str, ...]
    group_count: int

    def describe(self) -> str:
        return f"{format_names(self.machines)} {'has' if len(self.machines) == 1 else 'have'} capacity"


@statement("waiting_for_bids")
class WaitingForBids(Statement):
    """These sites have not answered in time."""

    sites: tuple[str, ...]

    def describe(self) -> str:
        return f"waiting for the bid of {format_names(self.sites)}"


@statement("looking_again")
class LookingAgain(Statement):
    """A launch starts another bidding round."""

    reason: Statement | None = None

    def describe(self) -> str:
        return "looking for a machine again" + (f": {self.reason}" if self.reason else "")


@statement("placing_again")
class PlacingAgain(Statement):
    """Groups of a launched deployment need another place."""

    groups: tuple[str, ...]

    def describe(self) -> str:
        if is_unnamed_group(self.groups):
            return "looking for a machine again"
        return f"placing {format_group_names(self.groups)} again"


@statement("asking_other_machines")
class AskingOtherMachines(Statement):
    """The machines that a deployment had cannot take it."""

    reason: Statement | None = None

    def describe(self) -> str:
        return f"{self.reason}: asking other machines" if self.reason else "asking other machines"


@statement("former_machine_refuses")
class FormerMachineRefuses(Statement):
    """An update finds no capacity where its groups ran."""

    groups: tuple[str, ...]

    def describe(self) -> str:
        return f"{format_group_names(self.groups)} cannot be placed where it ran"


@statement("reservation_refused")
class ReservationRefused(Statement):
    """A winner has refused to commit its bid. `hosts` are left out of the next round."""

    refusal: str
    hosts: tuple[str, ...] = ()
    will_retry: bool = False

    def describe(self) -> str:
        text, hosts = "the reservation was refused", format_names(self.hosts)
        if self.will_retry:
            text += ", looking for a machine again" + (f" without {hosts}" if hosts else "")
        return ": ".join(filter(None, (text, hosts, self.refusal)))


@statement("no_machine_fits")
class NoMachineFits(Statement):
    """A bidding round has failed. Make it with `build_placement_failure`."""

    groups: tuple[str, ...]
    decisive_check: FailedCheck | None = None  # None if nobody has answered
    other_check_count: int = 0
    exceeds_all_machines: bool = False

    def describe(self) -> str:
        groups = "" if is_unnamed_group(self.groups) else format_group_names(self.groups)
        if self.decisive_check is None:
            return "no machine fits: no machine answered" + (f" for {groups}" if groups else "")
        text = ": ".join(filter(None, ("no machine fits", groups, str(self.decisive_check))))
        if self.exceeds_all_machines:
            text += "; no machine is this large"
        if self.other_check_count:
            text += f" (and {format_count(self.other_check_count, 'more reason')})"
        return text


def build_placement_failure(groups: Sequence[str], lines: Sequence[ReasonLine]) -> NoMachineFits:
    """Return why groups were not placed, with the decisive one of the failed checks."""
    if not lines:
        return NoMachineFits(tuple(groups))
    decisive, *others = sort_reasons(lines)
    return NoMachineFits(
        tuple(groups), build_failed_check(decisive), len(others), exceeds_all_machines(decisive)
    )


@statement("no_machine_now")
class NoMachineNow(Statement):
    """A round of a launched deployment has failed, and others will follow."""

    groups: tuple[str, ...]
    check: FailedCheck | None = None

    def describe(self) -> str:
        return (
            f"{format_group_names(self.groups)} cannot be placed now: {self.check or 'no machine answered'}"
        )


@statement("volume_price", "volumes on {machine} cost {price}, until they are deleted")
class VolumePrice(Statement):
    """The cost of volumes on a machine, which its price for an hour does not show."""

    machine: str
    price: str
