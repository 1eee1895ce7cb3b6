"""The events about machines and sites that go away, come back, or ask their work to leave."""

from datetime import UTC, datetime

from capabilities.rules.statements import Statement, statement
from deployments.statements.absences import OwnMachineGivenUp


@statement("services_unreachable")
class ServicesUnreachable(Statement):
    """A machine with running services has stopped reporting."""

    machine: str
    services: tuple[str, ...]

    def describe(self) -> str:
        return f"{', '.join(self.services)}: {self.machine} is lost, so it is unknown whether this still runs"


@statement("services_reachable")
class ServicesReachable(Statement):
    """A lost machine reports again."""

    machine: str
    services: tuple[str, ...]

    def describe(self) -> str:
        return f"{', '.join(self.services)}: {self.machine} is back"


@statement("stopped_with_machine")
class StoppedWithMachine(Statement):
    """A deployment ends, because an operator has removed its lost machine."""

    machine: str

    def describe(self) -> str:
        return f"stop because {OwnMachineGivenUp(self.machine)}"


@statement(
    "lending_site_shut_down",
    "the site {site} was stopped; the work there keeps running unless the machine itself is off",
)
class LendingSiteShutDown(Statement):
    """Another site has announced that it goes offline. `machines` are those of it that run the deployment."""

    site: str
    machines: tuple[str, ...]


@statement("lending_site_returned", "{site} reports again")
class LendingSiteReturned(Statement):
    """A site that was lost or shut down reports again. `machines` are those of it that ran the deployment."""

    site: str
    machines: tuple[str, ...]


@statement("machine_draining")
class MachineDraining(Statement):
    """An operator empties a machine."""

    machine: str
    deadline: datetime | None

    def describe(self) -> str:
        until = f" until {self.deadline.astimezone(UTC):%a %H:%M} UTC" if self.deadline else ""
        return f"{self.machine} is being drained, and its work has to leave{until}"


@statement("guest_hours_ending")
class GuestHoursEnding(Statement):
    """A machine's hours for guests end at a time in its own `zone`. Without `ends_at`, they are over."""

    machine: str
    ends_at: datetime | None = None
    zone: str = ""

    def describe(self) -> str:
        when = f"from {self.ends_at:%a %H:%M} {self.zone}" if self.ends_at else "now"
        return f"{self.machine} is for its owners {when}"


@statement("contract_ending")
class ContractEnding(Statement):
    """The contract under which a service runs is about to end."""

    contract: str
    ends_at: datetime

    def describe(self) -> str:
        return f"{self.contract} ends on {self.ends_at.astimezone(UTC):%a %H:%M} UTC"


@statement("contract_ends_early")
class ContractEndsEarly(Statement):
    """A contract with another site has been terminated."""

    contract: str
    site: str
    ends_at: datetime

    def describe(self) -> str:
        ends = f"{self.ends_at:%Y-%m-%d %H:%M} UTC"
        return f"{self.contract} with {self.site} ends on {ends}: then its work moves or stops"


@statement("eviction_announced", "{cause}: save until then; it goes on elsewhere or later")
class EvictionAnnounced(Statement):
    """Services have to leave a machine at the time that `cause` names."""

    machine: str
    cause: Statement


@statement(
    "offline_machine_left",
    "{service}: it continues from the last copy of its results, and may run twice until {machine} is reached",
)
class OfflineMachineLeft(Statement):
    """A job continues elsewhere without waiting for its machine."""

    service: str
    machine: str


@statement("move_after_reached")
class MoveAfterReached(Statement):
    """A job's `move_after` is over. `refusal` is the message of what keeps it from moving."""

    refusal: str = ""
    refusal_code: str = ""

    def describe(self) -> str:
        overdue = "its machine has been offline for longer than its move_after"
        return f"{overdue}, but it cannot move: {self.refusal}" if self.refusal else overdue
