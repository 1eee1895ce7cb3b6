"""Updates to another version, why they pause or go back, and moves of groups and volumes to other machines."""

from typing import Final

from capabilities.rules.statements import Statement, statement
from deployments.rules.states import UpdateState
from deployments.statements.failures import EndCause
from deployments.statements.groups import format_group_names
from deployments.statements.lists import format_names
from node.machines.rules.quantities import format_byte_size
from node.pages.rules.formats import format_time_span

UPDATE_SENTENCES: Final = {
    UpdateState.ROLLING: "the update to version {version} goes on",
    UpdateState.PAUSED: "the update to version {version} waits for promote",
    UpdateState.HALTED: "the update to version {version} is paused",
    UpdateState.UNDOING: "version {version} has failed, going back to version {previous}",
    UpdateState.CANCELLING: "version {version} is cancelled, going back to version {previous}",
    UpdateState.DONE: "version {version} is up",
    UpdateState.UNDONE: "back at version {previous}",
    UpdateState.CANCELLED: "back at version {previous}",
    UpdateState.SUPERSEDED: "version {version} is superseded",
}

MOVE_SENTENCES: Final = {
    UpdateState.UNDOING: "the move has failed, going back",
    UpdateState.CANCELLING: "the move is cancelled, going back",
    UpdateState.DONE: "the move is done",
    UpdateState.UNDONE: "it stays where it was",
}


@statement("version_applied")
class VersionApplied(Statement):
    """A person makes a version the desired one."""

    person: str
    version: int
    note: str = ""

    def describe(self) -> str:
        return f"{self.person} applied version {self.version}" + (f": {self.note}" if self.note else "")


@statement("update_state_changed")
class UpdateStateChanged(Statement):
    """An update has reached a state. `reason` is left out if an earlier event has it."""

    state: UpdateState
    version: int
    previous: int
    reason: Statement | None = None

    def describe(self) -> str:
        text = UPDATE_SENTENCES[self.state].format(version=self.version, previous=self.previous)
        return f"{text}: {self.reason}" if self.reason else text


@statement("updating", "updating to version {version}")
class Updating(Statement):
    """An update replaces instances."""

    version: int


@statement("update_paused")
class UpdatePaused(Statement):
    """An update waits for a person's decision."""

    version: int
    reason: Statement | None

    def describe(self) -> str:
        return f"the update to version {self.version} is paused" + (f": {self.reason}" if self.reason else "")


@statement("going_back")
class GoingBack(Statement):
    """An update is rolled back."""

    version: int
    reason: Statement | None

    def describe(self) -> str:
        return f"going back to version {self.version}" + (f": {self.reason}" if self.reason else "")


@statement("update_waits", "{progress}: {obstacle}")
class UpdateWaits(Statement):
    """An update is under way, and waits for the results of a job."""

    progress: Statement
    obstacle: Statement


@statement("canaries_up", "its canaries are up")
class CanariesUp(Statement):
    """An update pauses as it was asked to."""


@statement("promoted", "promoted by {person}")
class Promoted(Statement):
    """A person lets an update continue past its canaries."""

    person: str


@statement("stopped_during_update", "the deployment was stopped")
class StoppedDuringUpdate(Statement):
    """An update is cancelled by the stop of its deployment."""


@statement("successor_completed", "{service} has ended, although it is to replace a service that runs")
class SuccessorCompleted(Statement):
    """The new instance of a service has exited with code 0."""

    service: str


@statement("ended_on_trial")
class EndedOnTrial(Statement):
    """A new instance has crashed. Without an `end_count`, one crash was too many."""

    service: str
    end_count: int | None = None
    last_end: EndCause | None = None

    def describe(self) -> str:
        when = f"{self.end_count} times before it was up" if self.end_count else "while it was monitored"
        text = f"{self.service} has ended {when}"
        return f"{text}, most recently: {self.last_end}" if self.last_end else text


@statement("update_timed_out")
class UpdateTimedOut(Statement):
    """An update has missed its progress deadline."""

    limit_s: float
    obstacle: Statement | None = None

    def describe(self) -> str:
        return (
            f"not ready within {format_time_span(self.limit_s)}: {self.obstacle or 'it has made no progress'}"
        )


@statement("rollback_failed")
class RollbackFailed(Statement):
    """An update has failed for `reason`, and its rollback for `failure`."""

    reason: Statement | None
    failure: Statement

    def describe(self) -> str:
        text = f"going back has failed, too: {self.failure}"
        return f"{self.reason}; {text}" if self.reason else text


@statement("move_requested")
class MoveRequested(Statement):
    """A person moves groups away from the machines in `origins`."""

    person: str
    groups: tuple[str, ...]
    origins: tuple[str, ...]

    def describe(self) -> str:
        return f"{self.person} moves {format_group_names(self.groups)}"


@statement("moving_on_notice")
class MovingOnNotice(Statement):
    """Groups leave the machines in `origins`, which their owners take back."""

    groups: tuple[str, ...]
    origins: tuple[str, ...]
    reason: Statement

    def describe(self) -> str:
        return f"moving {format_group_names(self.groups)}: {self.reason}"


@statement("move_state_changed")
class MoveStateChanged(Statement):
    """A move has reached a state. `reason` is left out if an earlier event has it."""

    state: UpdateState
    origins: tuple[str, ...]
    reason: Statement | None = None

    def describe(self) -> str:
        text = MOVE_SENTENCES.get(self.state, "the move has ended")
        return f"{text}: {self.reason}" if self.reason else text


@statement("moving")
class Moving(Statement):
    """A move is under way. `volume_problem` is what a transfer has reported."""

    origins: tuple[str, ...]
    is_going_back: bool = False
    reason: Statement | None = None
    volume_problem: str = ""

    def describe(self) -> str:
        text = f"moving {'back to' if self.is_going_back else 'away from'} {format_names(self.origins)}"
        if self.reason:
            text += f": {self.reason}"
        return f"{text}; the volumes wait: {self.volume_problem}" if self.volume_problem else text


@statement("nothing_left_to_move", "nothing is left to move: {failure}")
class NothingLeftToMove(Statement):
    """The work that was to move has failed at its origin."""

    failure: Statement


@statement("volumes_not_copied")
class VolumesNotCopied(Statement):
    """The transfers of a move have not finished in time."""

    problem: str = ""

    def describe(self) -> str:
        return f"the volumes were not copied ({self.problem or 'no progress'})"


@statement("copying_volume")
class CopyingVolume(Statement):
    """A move has started a transfer."""

    volume: str
    size_bytes: int
    machine: str

    def describe(self) -> str:
        return f"copying the volume {self.volume} ({format_byte_size(self.size_bytes)}) to {self.machine}"


@statement("volume_moved")
class VolumeMoved(Statement):
    """A volume has arrived. `final_bytes` were sent while nothing ran."""

    volume: str
    machine: str
    sent_bytes: int
    final_bytes: int

    def describe(self) -> str:
        sizes = f"{format_byte_size(self.sent_bytes)} sent, {format_byte_size(self.final_bytes)} in the pause"
        return f"the volume {self.volume} is on {self.machine}: {sizes}"


@statement(
    "volume_copy_kept", "the volume {volume} on {origin} is out of reach, so its copy stays on {target}"
)
class VolumeCopyKept(Statement):
    """A move has failed, and its copy may be all that is left of a volume."""

    volume: str
    origin: str
    target: str


@statement("older_volume_copy_stays", "an older copy of the volume {volume} stays on {machine}")
class OlderVolumeCopyStays(Statement):
    """A move has ended with a volume on two machines."""

    volume: str
    machine: str


@statement("volume_copy_not_deleted", "another copy of the volume {volume} stays: {refusal}")
class VolumeCopyNotDeleted(Statement):
    """A surplus copy could not be deleted."""

    volume: str
    refusal: str
