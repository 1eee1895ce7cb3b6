"""Why a launch fails or starts over."""

from dataclasses import dataclass

from capabilities.rules.statements import Statement, statement
from deployments.rules.states import Status
from deployments.statements.lists import format_names
from node.pages.rules.formats import format_time_span
from node.pages.rules.states import get_state_label


@dataclass(frozen=True)
class UnreadyService:
    """A service that has missed a deadline, with the progress that its machine has reported."""

    service: str
    progress: str
    stalled_s: float = 0.0  # for how long a step of its start has stood still

    def describe(self) -> str:
        stall = f"; no progress for {self.stalled_s:g} s" if self.stalled_s else ""
        return f"{self.service} ({self.progress}{stall})"


@statement("deadline_passed")
class DeadlinePassed(Statement):
    """A launch has not reached Running in time."""

    status: Status
    unready: tuple[UnreadyService, ...] = ()

    def describe(self) -> str:
        text = f"the deadline passed while {get_state_label(self.status).lower()}"
        if self.status is not Status.PROVISIONING:
            return f"{text}: waited for {'a bid' if self.status is Status.PREPARING else 'the reservation'}"
        shown = ", ".join(unready.describe() for unready in self.unready[:3])
        more = f" and {len(self.unready) - 3} more" if len(self.unready) > 3 else ""
        return f"{text}: waited for {shown}{more}" if shown else text


@statement("unreadable_file", "its file cannot be read: {error}")
class UnreadableFile(Statement):
    """The stored version is no longer valid."""

    error: str


@statement("stalled_after_restart")
class StalledAfterRestart(Statement):
    """A launch has not advanced since this site's worker restarted."""

    status: Status
    limit_s: float

    def describe(self) -> str:
        state, limit = get_state_label(self.status).lower(), format_time_span(self.limit_s)
        return f"still {state} {limit} after a restart of this site's worker"


@statement("lost_during_launch")
class LostDuringLaunch(Statement):
    """Sites or machines, or only a GPU of them, were lost before everything ran."""

    hosts: tuple[str, ...]
    gpu_hosts: tuple[str, ...] = ()

    def describe(self) -> str:
        lost = (*self.hosts, *(f"a GPU of {host}" for host in self.gpu_hosts))
        return f"{format_names(lost)} was lost before all of it ran"


@statement("awaited_task_stopped", "{service} was stopped, but others wait for it to complete")
class AwaitedTaskStopped(Statement):
    """A task was stopped, so its dependents can never start."""

    service: str


@statement("dependency_never_ready")
class DependencyNeverReady(Statement):
    """A service cannot start, because its dependency has ended."""

    dependency: str
    has_failed: bool

    def describe(self) -> str:
        return (
            f"it depends on {self.dependency}, which has {'failed' if self.has_failed else 'not completed'}"
        )


@statement("predecessor_keeps_running")
class PredecessorKeepsRunning(Statement):
    """The failure of a new deployment leaves the one that it was to replace alone."""

    name: str
    deployment_id: str

    def describe(self) -> str:
        return f"{self.name} ({self.deployment_id[:8]}) keeps running"


@statement("stays_asleep", "it sleeps on: {reason}")
class StaysAsleep(Statement):
    """A deployment cannot wake, because its machine is not available."""

    reason: Statement


@statement("restart_refused")
class RestartRefused(Statement):
    """A provider cannot start ended services again."""

    services: tuple[str, ...]
    refusal: str

    def describe(self) -> str:
        return f"{format_names(self.services)} cannot start again: {self.refusal}"
