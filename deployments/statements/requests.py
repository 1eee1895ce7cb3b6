"""Requests to stop or start a deployment or one of its services, by people and by limits."""

from capabilities.rules.statements import Statement, statement
from deployments.statements.failures import EndCause
from node.pages.rules.formats import format_time_span


@statement("stop_requested")
class StopRequested(Statement):
    """A person stops a deployment."""

    person: str

    def describe(self) -> str:
        return f"stop asked for by {self.person}"


@statement("stopped_because")
class StoppedBecause(Statement):
    """A deployment is stopped for what happens to its machine."""

    reason: Statement

    def describe(self) -> str:
        return f"stop because {self.reason}"


@statement("ended_by_managing_site")
class EndedByManagingSite(Statement):
    """A provider ends a job at its managing site's request."""

    site: str

    def describe(self) -> str:
        return f"ended by {self.site}"


@statement("no_longer_wanted")
class NoLongerWanted(Statement):
    """A managing site has answered a report with a refusal."""

    answer: str

    def describe(self) -> str:
        return f"no longer wanted: {self.answer}"


@statement("replaced_by_deployment")
class ReplacedByDeployment(Statement):
    """A deployment is stopped for a new one of its name."""

    person: str

    def describe(self) -> str:
        return f"replaced by a new deployment of {self.person}"


@statement("instance_replaced_by")
class InstanceReplacedBy(Statement):
    """An instance is retired for its deployment's successor."""

    deployment_id: str

    def describe(self) -> str:
        return f"replaced by {self.deployment_id[:8]}"


@statement("max_runtime_reached")
class MaxRuntimeReached(Statement):
    """A deployment or an attempt has run for as long as it may."""

    limit_s: float

    def describe(self) -> str:
        return f"it has run for {format_time_span(self.limit_s)}, its max_runtime"


@statement("announced_runtime_exceeded")
class AnnouncedRuntimeExceeded(Statement):
    """A job has passed the queue with a running time that it does not keep."""

    limit_s: float

    def describe(self) -> str:
        return f"it has run for longer than the {format_time_span(self.limit_s)} that its site announced"


@statement("fell_asleep")
class FellAsleep(Statement):
    """An idle deployment is stopped until its next use."""

    idle_s: float

    def describe(self) -> str:
        return f"it sleeps, because it was idle for {format_time_span(self.idle_s)}"


@statement("asleep_after_backup")
class AsleepAfterBackup(Statement):
    """A deployment was only woken for a backup."""

    def describe(self) -> str:
        return "it sleeps again after a backup"


@statement("deployment_sleeps")
class DeploymentSleeps(Statement):
    """An instance stops with its idle deployment."""

    def describe(self) -> str:
        return "the deployment sleeps"


@statement("deployment_shut_down")
class DeploymentShutDown(Statement):
    """An instance stops with its deployment."""

    def describe(self) -> str:
        return "the deployment is shut down"


@statement("failed_before_pause")
class FailedBeforePause(Statement):
    """A failed task stays stopped when its deployment wakes."""

    def describe(self) -> str:
        return "it had failed before the pause"


@statement("asked_for_by")
class AskedForBy(Statement):
    """A person or a managing site has asked for a stop, a restart or a rollback."""

    person: str

    def describe(self) -> str:
        return f"asked for by {self.person}"


@statement("started_by")
class StartedBy(Statement):
    """A person starts an instance again."""

    person: str

    def describe(self) -> str:
        return f"started by {self.person}"


@statement("service_stop_requested")
class ServiceStopRequested(Statement):
    """A person stops one service."""

    person: str
    service: str

    def describe(self) -> str:
        return f"{self.person} asked to stop {self.service}"


@statement("service_restart_requested")
class ServiceRestartRequested(Statement):
    """A person restarts one service."""

    person: str
    service: str

    def describe(self) -> str:
        return f"{self.person} asked to restart {self.service}"


@statement("service_start_requested")
class ServiceStartRequested(Statement):
    """A person starts one ended service."""

    person: str
    service: str

    def describe(self) -> str:
        return f"{self.person} started {self.service} again"


@statement("deployment_start_requested")
class DeploymentStartRequested(Statement):
    """A person starts an ended or a sleeping deployment."""

    person: str
    was_asleep: bool = False

    def describe(self) -> str:
        return f"{self.person} {'woke it' if self.was_asleep else 'started it again'}"


@statement("restarting_with")
class RestartingWith(Statement):
    """An instance restarts, because another one of its restart group has ended."""

    service: str
    end: EndCause

    def describe(self) -> str:
        return f"with {self.service}: {self.end}"


@statement("stopped_with_array")
class StoppedWithArray(Statement):
    """A task is stopped, because a person has cancelled its array."""

    person: str

    def describe(self) -> str:
        return f"its array was cancelled by {self.person}"


@statement("try_written_off")
class TryWrittenOff(Statement):
    """A task's try is stopped, because the task runs again elsewhere."""

    machine: str

    def describe(self) -> str:
        return f"its machine {self.machine} was lost: this try no longer counts"


@statement("outside_hours")
class OutsideHours(Statement):
    """A service is stopped by its running hours."""

    def describe(self) -> str:
        return "it is outside its hours, and starts again when they begin"


@statement("replaced_by_next_run")
class ReplacedByNextRun(Statement):
    """A run of a schedule is stopped for the next one."""

    def describe(self) -> str:
        return "the next run of its schedule replaces it"
