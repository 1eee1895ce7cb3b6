"""The events of a machine's membership in its site: whether it is online, leads, or drains."""

from datetime import datetime

from capabilities.rules.statements import Statement, statement
from node.pages.rules.formats import format_time_span


@statement("machine_online")
class MachineOnline(Statement):
    """The machine's worker has started."""

    def describe(self) -> str:
        return "the machine is online"


@statement("machine_offline")
class MachineOffline(Statement):
    """The machine's worker was stopped on purpose."""

    def describe(self) -> str:
        return "offline: its worker was stopped"


@statement("machine_lost")
class MachineLost(Statement):
    """The machine's heartbeats have stopped without notice."""

    last_seen_at: datetime | None

    def describe(self) -> str:
        if self.last_seen_at is None:
            return "lost: its worker was never seen"
        return f"lost: its worker was last seen at {self.last_seen_at:%Y-%m-%d %H:%M:%S} UTC"


@statement("machine_back")
class MachineBack(Statement):
    """A lost machine sends heartbeats again."""

    lost_at: datetime

    def describe(self) -> str:
        return f"back after it was lost at {self.lost_at:%Y-%m-%d %H:%M:%S} UTC"


@statement("machine_was_offline")
class MachineWasOffline(Statement):
    """There was a gap between two heartbeats."""

    duration_s: float

    def describe(self) -> str:
        return f"it was offline for {format_time_span(self.duration_s)}"


@statement("machine_given_up")
class MachineGivenUp(Statement):
    """An operator has removed the machine from the site."""

    def describe(self) -> str:
        return "given up: it is not expected back"


@statement("machine_left_site")
class MachineLeftSite(Statement):
    """The machine has left the site by its own command."""

    def describe(self) -> str:
        return "has left the site"


@statement("machine_invited")
class MachineInvited(Statement):
    """An operator has made an invitation for a machine, which may be able to lead the site."""

    name: str
    is_host: bool

    def describe(self) -> str:
        invited = "invited a host" if self.is_host else "invited a machine"
        return f"{invited} {self.name}" if self.name else invited


@statement("machine_invitation_used")
class MachineInvitationUsed(Statement):
    """An invited machine has fetched its credentials."""

    invitation: str

    def describe(self) -> str:
        return f"{self.invitation} has used its invitation and knows the site's database and broker now"


@statement("leader_chosen")
class LeaderChosen(Statement):
    """An operator has chosen the machine as the next leader."""

    def describe(self) -> str:
        return "is to lead the site"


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


@statement("drain_finished")
class DrainFinished(Statement):
    """The last work has left a draining machine."""

    def describe(self) -> str:
        return "drained: nothing runs here any more"


@statement("drain_ended")
class DrainEnded(Statement):
    """An operator has ended the draining."""

    def describe(self) -> str:
        return "accepts work again"
