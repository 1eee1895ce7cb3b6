"""The stages of a deployment: the events of its changes of status, and the reasons for staying in one."""

from capabilities.rules.statements import Statement, statement
from deployments.statements.failures import EndCause
from deployments.statements.lists import format_names
from node.pages.rules.formats import format_count


@statement("waking", "waking")
class Waking(Statement):
    """A sleeping deployment looks for capacity."""


@statement("reserving_capacity")
class ReservingCapacity(Statement):
    """Machines have won the bidding round, and commit their bids."""

    machines: tuple[str, ...]

    def describe(self) -> str:
        return f"reserving capacity on {format_names(self.machines)}"


@statement("capacity_reserved")
class CapacityReserved(Statement):
    """The bids are committed. A provider names the managing site."""

    service_count: int
    site: str = ""

    def describe(self) -> str:
        return f"capacity is reserved for {self.site}" if self.site else "capacity is reserved"


@statement("waiting_for_network", "waiting for the private network: {missing}")
class WaitingForNetwork(Statement):
    """New instances wait for the links of their private network."""

    missing: str


@statement("starting")
class Starting(Statement):
    """The instances are placed, and not all of them run yet."""

    is_again: bool = False

    def describe(self) -> str:
        return "starting again" if self.is_again else "starting"


@statement("waiting_for_former_services")
class WaitingForFormerServices(Statement):
    """Replaced instances are still stopping."""

    services: tuple[str, ...]

    def describe(self) -> str:
        return f"waiting for the end of the former {format_names(self.services)}"


@statement("everything_started", "everything has started")
class EverythingStarted(Statement):
    """The launch is complete."""

    service_count: int


@statement("everything_up", "everything is up")
class EverythingUp(Statement):
    """The deployment runs again after an update or a problem."""


@statement("partly_started_again", "a part of it starts again")
class PartlyStartedAgain(Statement):
    """Some services of an ended deployment were started."""


@statement("only_standby_left", "it stands by")
class OnlyStandbyLeft(Statement):
    """Everything has ended, except a standby."""


@statement("some_services_failed")
class SomeServicesFailed(Statement):
    """The status passes through Running although services have failed."""

    failed_count: int
    service_count: int

    def describe(self) -> str:
        return f"{self.failed_count} of {format_count(self.service_count, 'service')} failed"


@statement("not_up", "not up: {problem}")
class NotUp(Statement):
    """A deployment that ran no longer counts as running."""

    problem: Statement


@statement("crash_loop")
class CrashLoop(Statement):
    """A service keeps ending before it is up."""

    service: str
    end_count: int
    last_end: EndCause | None = None

    def describe(self) -> str:
        text = f"{self.service} has ended {format_count(self.end_count, 'time')} in a row before it was up"
        return f"{text}, most recently: {self.last_end}" if self.last_end else text


@statement("failing_health_check")
class FailingHealthCheck(Statement):
    """A service runs, and is unhealthy. `output` is that of its check."""

    service: str
    output: str = ""

    def describe(self) -> str:
        return f"{self.service} is unhealthy" + (f": {self.output}" if self.output else "")


@statement("former_version_kept", "{failure}; its former version keeps running")
class FormerVersionKept(Statement):
    """A successor could not be prepared."""

    failure: Statement


@statement("rollback_incomplete")
class RollbackIncomplete(Statement):
    """A failed rollback has left services at another version."""

    services: tuple[str, ...]

    def describe(self) -> str:
        return f"not at the wanted version, because going back has failed: {format_names(self.services)}"


@statement("everything_finished", "everything has finished")
class EverythingFinished(Statement):
    """All tasks have completed."""


@statement("stopping")
class Stopping(Statement):
    """The deployment is being stopped. With a `failure`, it ends as Failed."""

    failure: Statement | None = None

    def describe(self) -> str:
        return f"stopping: {self.failure}" if self.failure else "stopping"


@statement("everything_stopped", "everything is stopped")
class EverythingStopped(Statement):
    """Nothing of the deployment runs any more."""


@statement("stop_unconfirmed")
class StopUnconfirmed(Statement):
    """The deployment has ended, but these sites or machines may still run a part of it."""

    hosts: tuple[str, ...]

    def describe(self) -> str:
        return f"asked to stop, {format_names(self.hosts)} not reached yet"


@statement("stop_confirmed", "everything is stopped: all sites and machines have confirmed it")
class StopConfirmed(Statement):
    """The last site or machine has confirmed the stop."""


@statement("stop_assumed", "it counts as stopped, because {machine} was given up")
class StopAssumed(Statement):
    """A machine that never confirmed a stop was given up."""

    machine: str
