"""The reasons of the engine's routine actions. Previews of a plan show them."""

from capabilities.rules.statements import Statement, statement
from deployments.statements.groups import format_group_names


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
