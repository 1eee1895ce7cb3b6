"""The events in the life of a service or task: its starts, its health, its ends and its restarts.

Starts and ends have the `machine`. Their sentences name it only if it belongs to another site (`is_remote`).
"""

from enum import StrEnum

from capabilities.rules.statements import Statement, statement
from deployments.rules.states import HealthState
from deployments.statements.failures import EndCause, ServiceFailed


def _format_place(machine: str, is_remote: bool) -> str:
    return f" on {machine}" if is_remote else ""


def _format_failure_streak(failures: int) -> str:
    return f"after {failures} failure{'s' if failures > 1 else ''} in a row"


@statement("service_prepared", "{service} is prepared")
class ServicePrepared(Statement):
    """A service has its image and files, and can start at once."""

    service: str
    machine: str


@statement("service_pending")
class ServicePending(Statement):
    """Another site has not started a service yet, or is about to restart it. `progress` is what that site says."""

    service: str
    machine: str
    progress: str = ""
    is_restart: bool = False

    def describe(self) -> str:
        return f"{self.service} on {self.machine}: {self.progress or 'waits'}"


@statement("service_started")
class ServiceStarted(Statement):
    """A service's container or process runs. `failures` counts the early ends in a row before this start."""

    service: str
    machine: str
    is_remote: bool = False
    failures: int = 0

    def describe(self) -> str:
        started = f"{self.service} started{_format_place(self.machine, self.is_remote)}"
        return f"{started}, {_format_failure_streak(self.failures)}" if self.failures else started


@statement("service_starting")
class ServiceStarting(Statement):
    """Takes the place of a `ServiceStarted` if the command turns out not to have run."""

    service: str
    machine: str
    is_remote: bool = False
    failures: int = 0

    def describe(self) -> str:
        starting = f"{self.service} is starting{_format_place(self.machine, self.is_remote)}"
        return f"{starting}, {_format_failure_streak(self.failures)}" if self.failures else starting


@statement("service_on_standby", "{service} stands by on {machine}")
class ServiceOnStandby(Statement):
    """Another site keeps a service ready to take over."""

    service: str
    machine: str


class Overtaken(StrEnum):
    """The request that came too late for a task, which had finished by then."""

    STOP = "stop"
    GROUP_RESTART = "group_restart"


@statement("service_finished")
class ServiceFinished(Statement):
    """A task has done its work, or a service that may end has exited with code 0."""

    service: str
    machine: str
    is_remote: bool = False
    before: Overtaken | None = None

    def describe(self) -> str:
        endings = {
            None: "",
            Overtaken.STOP: " before it was stopped",
            Overtaken.GROUP_RESTART: " before its group was restarted",
        }
        return f"{self.service} finished{_format_place(self.machine, self.is_remote)}{endings[self.before]}"


@statement("service_stopped")
class ServiceStopped(Statement):
    """A service has ended because it was asked to."""

    service: str
    machine: str
    is_remote: bool = False

    def describe(self) -> str:
        return f"{self.service} stopped{_format_place(self.machine, self.is_remote)}"


@statement("service_killed", "{service} was {end}")
class ServiceKilled(Statement):
    """A service was killed while it was being stopped."""

    service: str
    machine: str
    end: EndCause


@statement("service_exited", "{service} exited by itself, but it is a service")
class ServiceExited(Statement):
    """A service that should keep running has exited with code 0."""

    service: str
    machine: str


@statement("attempt_failed")
class AttemptFailed(Statement):
    """An attempt of a service has failed, or its machine has ended it."""

    service: str
    machine: str
    end: EndCause
    is_remote: bool = False

    def describe(self) -> str:
        return ServiceFailed(self.service, self.end, self.machine if self.is_remote else "").describe()


@statement("health_changed")
class HealthChanged(Statement):
    """A health check has given another result. `answer` is its last one, and `failures` counts those in a row."""

    service: str
    state: HealthState
    previous: HealthState
    failures: int
    answer: str

    def describe(self) -> str:
        text = f"{self.service} is {self.state}"
        if self.state is HealthState.HEALTHY and self.previous is HealthState.UNHEALTHY:
            text += " again"
        elif self.state is HealthState.UNHEALTHY:
            text += f" {_format_failure_streak(self.failures)}"
        return f"{text}: {self.answer}"


@statement("restart_scheduled")
class RestartScheduled(Statement):
    """A service that has failed gets another attempt."""

    service: str
    pause_s: float
    end: EndCause

    def describe(self) -> str:
        soon = f"will restart in {self.pause_s:g} s" if self.pause_s else "restarts at once"
        return f"{self.service} {soon}: {self.end}"


@statement("restarts_with_other", "{service} restarts together with {failed_service}: {end}")
class RestartsWithOther(Statement):
    """A service restarts because `failed_service` does."""

    service: str
    failed_service: str
    end: EndCause


@statement("restarts_exhausted", "{service} failed too often, most recently: {end}")
class RestartsExhausted(Statement):
    """A service gets no further attempt."""

    service: str
    end: EndCause
