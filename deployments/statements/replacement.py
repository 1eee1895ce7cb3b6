"""Why instances are retired or replaced."""

from capabilities.rules.statements import Statement, statement
from deployments.rules.failures import Cause
from deployments.statements.groups import format_group_names
from deployments.statements.lists import format_names


@statement("services_retired")
class ServicesRetired(Statement):
    """Instances stop for good. `cause` is set if that is because of their machines."""

    services: tuple[str, ...]
    machines: tuple[str, ...]
    reason: Statement
    cause: Cause | None = None
    is_standby: bool = False

    def describe(self) -> str:
        services = format_names(self.services)
        if self.is_standby:
            services = f"the standby of {services}"
        if isinstance(self.reason, VersionChanged):
            return f"the new version replaces {services}"
        return f"{self.reason}: stopping {services}"


@statement("starting_beside")
class StartingBeside(Statement):
    """New instances start while the old ones serve."""

    services: tuple[str, ...]

    def describe(self) -> str:
        return f"starting {format_names(self.services)} beside what it replaces"


@statement("container_files_lost")
class ContainerFilesLost(Statement):
    """Kept containers are removed although their version is unchanged."""

    services: tuple[str, ...]

    def describe(self) -> str:
        return (
            f"{format_names(self.services)}: files outside of volumes do not follow into the next container"
        )


@statement("stopping_predecessor")
class StoppingPredecessor(Statement):
    """A new deployment stops the one that it replaces."""

    name: str
    deployment_id: str
    reason: Statement

    def describe(self) -> str:
        return f"stopping {self.name} ({self.deployment_id[:8]}): {self.reason}"


@statement("successor_prepared")
class SuccessorPrepared(Statement):
    """An instance makes way. `obstacle` is why its successor cannot run beside it."""

    obstacle: Statement | None = None

    def describe(self) -> str:
        return "the new one is prepared" + (f", and {self.obstacle}" if self.obstacle else "")


@statement("successor_starts", "the new one starts")
class SuccessorStarts(Statement):
    """A paused instance makes way."""


@statement("successor_up", "the new one is up")
class SuccessorUp(Statement):
    """An instance has served until its successor worked."""


@statement("version_changed", "the deployment has another version by now")
class VersionChanged(Statement):
    """An instance is outdated."""


@statement("removed_from_version", "the version does not have it")
class RemovedFromVersion(Statement):
    """The desired version lacks the service."""


@statement("prepared_anew", "it has to be prepared while the former version runs")
class PreparedAnew(Statement):
    """An ended instance cannot start before the deployment that it replaces has ended."""


@statement("machine_full", "its machine has no capacity for it")
class MachineFull(Statement):
    """A waking instance looks for another machine."""


@statement("update_ended", "its update has ended")
class UpdateEnded(Statement):
    """A new instance has outlived its update."""


@statement("update_held_back", "the update is paused")
class UpdateHeldBack(Statement):
    """A paused update does not need a new instance."""


@statement("blocker_stays", "what it waits for stays by now")
class BlockerStays(Statement):
    """A new instance waits for the end of one that is wanted again."""


@statement("predecessor_restarted", "what it replaces has started again")
class PredecessorRestarted(Statement):
    """Two instances would store results under the same attempt."""


@statement("predecessor_stopped", "somebody has stopped what it replaces")
class PredecessorStopped(Statement):
    """A stopped service needs no new instance."""


@statement("preparation_failed", "it could not be prepared")
class PreparationFailed(Statement):
    """A new instance has ended before its start."""


@statement("no_update_watches", "no update watches it")
class NoUpdateWatches(Statement):
    """Only an update runs two instances of a service at once."""


@statement("volumes_copied_between", "the volumes are copied in between")
class VolumesCopiedBetween(Statement):
    """A move with volumes stops the old instance first."""


@statement("group_changes_machine", "its group changes its machine")
class GroupChangesMachine(Statement):
    """The services of a group never run on two machines."""


@statement("group_moves", "its group moves")
class GroupMoves(Statement):
    """An ended instance moves with the others of its group."""


@statement("volumes_restored_elsewhere", "its volumes were restored on another machine")
class VolumesRestoredElsewhere(Statement):
    """The other services that use the volumes move, too."""


@statement("group_has_moved")
class GroupHasMoved(Statement):
    """An ended instance follows the others of its group."""

    group: str

    def describe(self) -> str:
        return f"the rest of {format_group_names([self.group])} has moved"


@statement("group_stays")
class GroupStays(Statement):
    """A new instance is on another machine than the others of its group."""

    group: str
    machine: str

    def describe(self) -> str:
        return f"the rest of {format_group_names([self.group])} stays on {self.machine}"


@statement("never_ran_there", "it has never run on {machine}")
class NeverRanThere(Statement):
    """An instance has no volumes on its machine to start with."""

    machine: str


@statement("replica_failed", "{service}, a replica of its group, has failed")
class ReplicaFailed(Statement):
    """The replicas of a group stop together."""

    service: str


@statement("replicas_restart_after_failure", "{failure}; its group starts again")
class ReplicasRestartAfterFailure(Statement):
    """The replicas of a group restart together."""

    failure: Statement


@statement("replicas_restart_with", "its group starts again with {service}")
class ReplicasRestartWith(Statement):
    """The replicas of a group restart, because one of them gets a new instance."""

    service: str
