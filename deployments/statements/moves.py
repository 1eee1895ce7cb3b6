"""Moves of groups and their volumes to other machines."""

from typing import Final

from capabilities.rules.statements import Statement, statement
from deployments.rules.states import UpdateState
from deployments.statements.groups import format_group_names
from deployments.statements.lists import format_names
from node.machines.rules.quantities import format_byte_size

MOVE_SENTENCES: Final = {
    UpdateState.UNDOING: "the move has failed, going back",
    UpdateState.CANCELLING: "the move is cancelled, going back",
    UpdateState.DONE: "the move is done",
    UpdateState.UNDONE: "it stays where it was",
}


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
