"""Requests to stop or start a deployment or one of its services, by people and by limits."""

from capabilities.rules.statements import Statement, statement
from deployments.statements.failures import EndCause
from node.pages.rules.formats import format_time_span


@statement("stop_requested", "stop asked for by {person}")
class StopRequested(Statement):
    """A person stops a deployment."""

    person: str


@statement("stopped_because", "stop because {reason}")
class StoppedBecause(Statement):
    """A deployment is stopped for what happens to its machine."""

    reason: Statement


@statement("ended_by_managing_site", "ended by {site}")
class EndedByManagingSite(Statement):
    """A provider ends a job at its managing site's request."""

    site: str


@statement("no_longer_wanted", "no longer wanted: {answer}")
class NoLongerWanted(Statement):
    """A managing site has answered a report with a refusal."""

    answer: str


@statement("replaced_by_deployment", "replaced by a new deployment of {person}")
class ReplacedByDeployment(Statement):
    """A deployment is stopped for a new one of its name."""

    person: str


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


@statement("asleep_after_backup", "it sleeps again after a backup")
class AsleepAfterBackup(Statement):
    """A deployment was only woken for a backup."""


@statement("deployment_sleeps", "the deployment sleeps")
class DeploymentSleeps(Statement):
    """An instance stops with its idle deployment."""


@statement("deployment_shut_down", "the deployment is shut down")
class DeploymentShutDown(Statement):
    """An instance stops with its deployment."""


@statement("failed_before_pause", "it had failed before the pause")
class FailedBeforePause(Statement):
    """A failed task stays stopped when its deployment wakes."""


@statement("asked_for_by", "asked for by {person}")
class AskedForBy(Statement):
    """A person or a managing site has asked for a stop, a restart or a rollback."""

    person: str


@statement("started_by", "started by {person}")
class StartedBy(Statement):
    """A person starts an instance again."""

    person: str


@statement("service_stop_requested", "{person} asked to stop {service}")
class ServiceStopRequested(Statement):
    """A person stops one service."""

    person: str
    service: str


@statement("service_restart_requested", "{person} asked to restart {service}")
class ServiceRestartRequested(Statement):
    """A person restarts one service."""

    person: str
    service: str


@statement("service_start_requested", "{person} started {service} again")
class ServiceStartRequested(Statement):
    """A person starts one ended service."""

    person: str
    service: str


@statement("deployment_start_requested")
class DeploymentStartRequested(Statement):
    """A person starts an ended or a sleeping deployment."""

    person: str
    was_asleep: bool = False

    def describe(self) -> str:
        return f"{self.person} {'woke it' if self.was_asleep else 'started it again'}"


@statement("restarting_with", "with {service}: {end}")
class RestartingWith(Statement):
    """An instance restarts, because another one of its restart group has ended."""

    service: str
    end: EndCause


@statement("stopped_with_array", "its array was cancelled by {person}")
class StoppedWithArray(Statement):
    """A task is stopped, because a person has cancelled its array."""

    person: str


@statement("try_written_off", "its machine {machine} was lost: this try no longer counts")
class TryWrittenOff(Statement):
    """A task's try is stopped, because the task runs again elsewhere."""

    machine: str


@statement("outside_hours", "it is outside its hours, and starts again when they begin")
class OutsideHours(Statement):
    """A service is stopped by its running hours."""


@statement("replaced_by_next_run", "the next run of its schedule replaces it")
class ReplacedByNextRun(Statement):
    """A run of a schedule is stopped for the next one."""
