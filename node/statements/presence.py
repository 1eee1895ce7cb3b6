"""The events of a machine's membership in its site: whether it is online, leads, or drains."""

from datetime import datetime

from capabilities.rules.statements import Statement, statement
from node.pages.rules.formats import format_time_span


@statement("machine_online", "the machine is online")
class MachineOnline(Statement):
    """The machine's worker has started."""


@statement("machine_offline", "offline: its worker was stopped")
class MachineOffline(Statement):
    """The machine's worker was stopped on purpose."""


@statement("machine_lost")
class MachineLost(Statement):
    """The machine's heartbeats have stopped without notice."""

    last_seen_at: datetime | None

    def describe(self) -> str:
        if self.last_seen_at is None:
            return "lost: its worker was never seen"
        return f"lost: its worker was last seen at {self.last_seen_at:%Y-%m-%d %H:%M:%S} UTC"


@statement("machine_back", "back after it was lost at {lost_at:%Y-%m-%d %H:%M:%S} UTC")
class MachineBack(Statement):
    """A lost machine sends heartbeats again."""

    lost_at: datetime


@statement("machine_was_offline")
class MachineWasOffline(Statement):
    """There was a gap between two heartbeats."""

    duration_s: float

    def describe(self) -> str:
        return f"it was offline for {format_time_span(self.duration_s)}"


@statement("machine_given_up", "given up: it is not expected back")
class MachineGivenUp(Statement):
    """An operator has removed the machine from the site."""


@statement("machine_left_site", "has left the site")
class MachineLeftSite(Statement):
    """The machine has left the site by its own command."""


@statement("machine_invited")
class MachineInvited(Statement):
    """An operator has made an invitation for a machine, which may be able to lead the site."""

    name: str
    is_host: bool

    def describe(self) -> str:
        invited = "invited a host" if self.is_host else "invited a machine"
        return f"{invited} {self.name}" if self.name else invited


@statement(
    "machine_invitation_used",
    "{invitation} has used its invitation and knows the site's database and broker now",
)
class MachineInvitationUsed(Statement):
    """An invited machine has fetched its credentials."""

    invitation: str


@statement("leader_chosen", "is to lead the site")
class LeaderChosen(Statement):
    """An operator has chosen the machine as the next leader."""


@statement("leadership_taken")
class LeadershipTaken(Statement):
    """The machine has become the leader of its site."""

    former_leader: str | None

    def describe(self) -> str:
        return "leads the site" + (f", after {self.former_leader}" if self.former_leader else "")


@statement("drain_started")
class DrainStarted(Statement):
    """The machine accepts no new work. The note is the operator's."""

    note: str

    def describe(self) -> str:
        return "draining: accepts no new work" + (f" ({self.note})" if self.note else "")


@statement("drain_finished", "drained: nothing runs here any more")
class DrainFinished(Statement):
    """The last work has left a draining machine."""


@statement("drain_ended", "accepts work again")
class DrainEnded(Statement):
    """An operator has ended the draining."""
