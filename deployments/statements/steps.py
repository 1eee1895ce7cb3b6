"""The reasons of the engine's actions: routine steps, launches that fail or start over, and standbys."""

from dataclasses import dataclass

from capabilities.rules.statements import Statement, statement
from deployments.rules.states import Status
from deployments.statements.groups import format_group_names
from deployments.statements.lists import format_names
from deployments.statements.placement import FailedCheck
from node.pages.rules.formats import format_count, format_time_span
from node.pages.rules.states import get_state_label


@statement("needs_machine", "they have no place")
class NeedsMachine(Statement):
    """Services have no instance."""


@statement("round_undecided", "the round is not decided")
class RoundUndecided(Statement):
    """Bids are still awaited."""


@statement("nothing_in_the_way", "their capacity is reserved, and nothing is in their way")
class NothingInTheWay(Statement):
    """New instances may run."""


@statement("waits_for_others", "they wait for others")
class WaitsForOthers(Statement):
    """New instances are prepared while they wait for their dependencies."""


@statement("predecessors_still_run", "what they replace still runs")
class PredecessorsStillRun(Statement):
    """New instances are prepared while the old ones run."""


@statement("predecessors_serve", "what they replace serves until they are up")
class PredecessorsServe(Statement):
    """New instances run beside the old ones."""


@statement("predecessors_ended", "what they replace has ended")
class PredecessorsEnded(Statement):
    """New instances take over, because the old ones have ended."""


@statement("successors_passed_trial", "they are up")
class SuccessorsPassedTrial(Statement):
    """New instances take over, because they work."""


@statement("no_dependencies", "they depend on nothing")
class NoDependencies(Statement):
    """Instances start first."""


@statement("dependencies_ready", "what they depend on is ready")
class DependenciesReady(Statement):
    """Instances start after their dependencies."""


@statement("resume_requested", "somebody has asked for it")
class ResumeRequested(Statement):
    """Ended instances are to start again."""


@statement("needs_no_lease", "they have started, and do not move if their site is lost")
class NeedsNoLease(Statement):
    """Instances keep running when their site loses contact."""


@statement("part_unused", "nothing is wanted of it")
class PartUnused(Statement):
    """Another site has nothing left to run."""


@statement("ready_to_copy_volumes", "their new instances are prepared")
class ReadyToCopyVolumes(Statement):
    """The first copy of a move may start."""


@statement("volumes_unused", "nothing writes to them any more")
class VolumesUnused(Statement):
    """The last copy of a move may start."""


@statement("restoring_volumes")
class RestoringVolumes(Statement):
    """The volumes of a lost machine are restored on another one."""

    group: str
    machine: str

    def describe(self) -> str:
        return f"restoring the volumes of {format_group_names([self.group])} on {self.machine} from their backups"


@statement("restores_complete", "they are whole on {machine}, and {lost_machine} is still lost")
class RestoresComplete(Statement):
    """The restored volumes take the place of the lost ones."""

    machine: str
    lost_machine: str


@statement("restores_unneeded", "{machine} is back, and has the newest data")
class RestoresUnneeded(Statement):
    """The lost machine has returned before its volumes were replaced."""

    machine: str


@dataclass(frozen=True)
class UnreadyService:
    """A service that has missed a deadline, with the progress that its machine has reported."""

    service: str
    progress: str
    stalled_s: float = 0.0  # for how long a step of its start has stood still

    def describe(self) -> str:
        stall = f"; no progress for {self.stalled_s:g} s" if self.stalled_s else ""
        return f"{self.service} ({self.progress}{stall})"


@statement("deadline_passed")
class DeadlinePassed(Statement):
    """A launch has not reached Running in time."""

    status: Status
    unready: tuple[UnreadyService, ...] = ()

    def describe(self) -> str:
        text = f"the deadline passed while {get_state_label(self.status).lower()}"
        if self.status is not Status.PROVISIONING:
            return f"{text}: waited for {'a bid' if self.status is Status.PREPARING else 'the reservation'}"
        shown = ", ".join(unready.describe() for unready in self.unready[:3])
        more = f" and {len(self.unready) - 3} more" if len(self.unready) > 3 else ""
        return f"{text}: waited for {shown}{more}" if shown else text


@statement("unreadable_file", "its file cannot be read: {error}")
class UnreadableFile(Statement):
    """The stored version is no longer valid."""

    error: str


@statement("stalled_after_restart")
class StalledAfterRestart(Statement):
    """A launch has not advanced since this site's worker restarted."""

    status: Status
    limit_s: float

    def describe(self) -> str:
        state, limit = get_state_label(self.status).lower(), format_time_span(self.limit_s)
        return f"still {state} {limit} after a restart of this site's worker"


@statement("lost_during_launch")
class LostDuringLaunch(Statement):
    """Sites or machines, or only a GPU of them, were lost before everything ran."""

    hosts: tuple[str, ...]
    gpu_hosts: tuple[str, ...] = ()

    def describe(self) -> str:
        lost = (*self.hosts, *(f"a GPU of {host}" for host in self.gpu_hosts))
        return f"{format_names(lost)} was lost before all of it ran"


@statement("awaited_task_stopped", "{service} was stopped, but others wait for it to complete")
class AwaitedTaskStopped(Statement):
    """A task was stopped, so its dependents can never start."""

    service: str


@statement("dependency_never_ready")
class DependencyNeverReady(Statement):
    """A service cannot start, because its dependency has ended."""

    dependency: str
    has_failed: bool

    def describe(self) -> str:
        return (
            f"it depends on {self.dependency}, which has {'failed' if self.has_failed else 'not completed'}"
        )


@statement("predecessor_keeps_running")
class PredecessorKeepsRunning(Statement):
    """The failure of a new deployment leaves the one that it was to replace alone."""

    name: str
    deployment_id: str

    def describe(self) -> str:
        return f"{self.name} ({self.deployment_id[:8]}) keeps running"


@statement("stays_asleep", "it sleeps on: {reason}")
class StaysAsleep(Statement):
    """A deployment cannot wake, because its machine is not available."""

    reason: Statement


@statement("restart_refused")
class RestartRefused(Statement):
    """A provider cannot start ended services again."""

    services: tuple[str, ...]
    refusal: str

    def describe(self) -> str:
        return f"{format_names(self.services)} cannot start again: {self.refusal}"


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
