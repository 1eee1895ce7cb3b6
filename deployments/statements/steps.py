"""The reasons of the engine's routine actions. Previews of a plan show them."""

from capabilities.rules.statements import Statement, statement
from deployments.statements.groups import format_group_names


@statement("needs_machine")
class NeedsMachine(Statement):
    """Services have no instance."""

    def describe(self) -> str:
        return "they have no place"


@statement("round_undecided")
class RoundUndecided(Statement):
    """Bids are still awaited."""

    def describe(self) -> str:
        return "the round is not decided"


@statement("nothing_in_the_way")
class NothingInTheWay(Statement):
    """New instances may run."""

    def describe(self) -> str:
        return "their capacity is reserved, and nothing is in their way"


@statement("waits_for_others")
class WaitsForOthers(Statement):
    """New instances are prepared while they wait for their dependencies."""

    def describe(self) -> str:
        return "they wait for others"


@statement("predecessors_still_run")
class PredecessorsStillRun(Statement):
    """New instances are prepared while the old ones run."""

    def describe(self) -> str:
        return "what they replace still runs"


@statement("predecessors_serve")
class PredecessorsServe(Statement):
    """New instances run beside the old ones."""

    def describe(self) -> str:
        return "what they replace serves until they are up"


@statement("predecessors_ended")
class PredecessorsEnded(Statement):
    """New instances take over, because the old ones have ended."""

    def describe(self) -> str:
        return "what they replace has ended"


@statement("successors_passed_trial")
class SuccessorsPassedTrial(Statement):
    """New instances take over, because they work."""

    def describe(self) -> str:
        return "they are up"


@statement("no_dependencies")
class NoDependencies(Statement):
    """Instances start first."""

    def describe(self) -> str:
        return "they depend on nothing"


@statement("dependencies_ready")
class DependenciesReady(Statement):
    """Instances start after their dependencies."""

    def describe(self) -> str:
        return "what they depend on is ready"


@statement("resume_requested")
class ResumeRequested(Statement):
    """Ended instances are to start again."""

    def describe(self) -> str:
        return "somebody has asked for it"


@statement("needs_no_lease")
class NeedsNoLease(Statement):
    """Instances keep running when their site loses contact."""

    def describe(self) -> str:
        return "they have started, and do not move if their site is lost"


@statement("part_unused")
class PartUnused(Statement):
    """Another site has nothing left to run."""

    def describe(self) -> str:
        return "nothing is wanted of it"


@statement("ready_to_copy_volumes")
class ReadyToCopyVolumes(Statement):
    """The first copy of a move may start."""

    def describe(self) -> str:
        return "their new instances are prepared"


@statement("volumes_unused")
class VolumesUnused(Statement):
    """The last copy of a move may start."""

    def describe(self) -> str:
        return "nothing writes to them any more"


@statement("restoring_volumes")
class RestoringVolumes(Statement):
    """The volumes of a lost machine are restored on another one."""

    group: str
    machine: str

    def describe(self) -> str:
        return f"restoring the volumes of {format_group_names([self.group])} on {self.machine} from their backups"


@statement("restores_complete")
class RestoresComplete(Statement):
    """The restored volumes take the place of the lost ones."""

    machine: str
    lost_machine: str

    def describe(self) -> str:
        return f"they are whole on {self.machine}, and {self.lost_machine} is still lost"


@statement("restores_unneeded")
class RestoresUnneeded(Statement):
    """The lost machine has returned before its volumes were replaced."""

    machine: str

    def describe(self) -> str:
        return f"{self.machine} is back, and has the newest data"
