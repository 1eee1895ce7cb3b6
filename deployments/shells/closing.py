"""Ends the shells of jobs, and passes their results on to the jobs."""

from datetime import datetime, timedelta

from django.db import transaction
from django.db.models import F, Max, Q

from capabilities.config.numbers import NUMBERS
from deployments.addresses.traffic import load_last_uses
from deployments.models import Allocation, Deployment, ExecSession, JobShell
from deployments.results.checkpoints import request_checkpoints
from deployments.results.versions import load_recorded_results
from deployments.rules import states
from deployments.rules.events import EventKind
from deployments.services.stop import request_deployment_stop
from deployments.services.timeline import broadcast_deployment_change, record_timeline_event
from deployments.shells import rules
from deployments.shells.job_start import forget_shell
from deployments.shells.statements import ShellClosedForStart, ShellResultsAdopted, ShellUnused
from deployments.sleep.selectors import load_instance_activities


def lock_deployment(deployment_id: str) -> Deployment | None:
    """Return a deployment, locked until the transaction ends. Lock a shell before its job."""
    return Deployment.objects.select_for_update(no_key=True).filter(pk=deployment_id).first()


def list_unsettled_shells() -> list[JobShell]:
    """Return the shells that may have to be closed. The others have no deployment yet, and wait for a request."""
    waiting = Q(deployment=None, job__isnull=False)
    return list(JobShell.objects.exclude(waiting).select_related("deployment__owner"))


def close_shell_if_unused(shell: JobShell, now: datetime) -> None:
    """Stop a shell that nobody uses, and pass on the results of one that has ended."""
    deployment = shell.deployment
    if deployment is None:
        forget_shell(shell)
    elif deployment.completed_at is not None:
        # The client that waits for it has to learn why it failed, or it would open one shell after the other.
        is_recent = now - deployment.completed_at < timedelta(seconds=NUMBERS.job_shell_left_s)
        if not (is_recent and has_failed_unused(deployment)):
            pass_on_results(shell)
    elif deployment.running_at is not None and not deployment.stopping and _is_unused(deployment, now):
        with transaction.atomic():
            locked = lock_deployment(deployment.pk)
            if locked is not None and locked.used_at == deployment.used_at:
                request_deployment_stop(locked, ShellUnused(), actor=deployment.owner.did)


def _is_unused(deployment: Deployment, now: datetime) -> bool:
    activities = load_instance_activities([deployment], now)
    running = deployment.allocations.filter(status=Allocation.Status.RUNNING)
    if any(rules.is_computing(instance.parsed_spec, activities.get(instance.pk)) for instance in running):
        return False
    sessions = ExecSession.objects.filter(allocation__deployment=deployment)
    connected = sessions.filter(ended_at=None, seen_at__gt=now - timedelta(seconds=NUMBERS.exec_lost_s))
    uses = (
        deployment.running_at,
        deployment.used_at,
        sessions.aggregate(last=Max("ended_at"))["last"],
        *load_last_uses([deployment.pk]).values(),
    )
    return rules.is_unused(max(filter(None, uses)), now, is_connected=connected.exists())


def close_shell_for_start(shell_id: int) -> None:
    """Take the next step to close a shell whose job is to start."""
    for shell in JobShell.objects.filter(pk=shell_id).select_related("deployment__owner"):
        deployment = shell.deployment
        if deployment is not None and not pass_on_results(shell) and deployment.completed_at is None:
            request_deployment_stop(deployment, ShellClosedForStart(), actor=deployment.owner.did)


def has_failed_unused(deployment: Deployment) -> bool:
    """Return whether the deployment of a shell has failed before anybody could use it."""
    return deployment.status == states.FAILED and not _was_used(deployment)


def _was_used(deployment: Deployment) -> bool:
    return (
        deployment.used_at is not None
        or ExecSession.objects.filter(allocation__deployment=deployment).exists()
    )


@transaction.atomic
def pass_on_results(snapshot: JobShell) -> bool:
    """Take the next step to give a job the results of its ended shell. Return whether the job is free to start."""
    deployment = lock_deployment(snapshot.deployment_id or "")
    job = Allocation.objects.filter(pk=snapshot.job_id or "").first()
    parent = job and lock_deployment(job.deployment_id)
    shell = JobShell.objects.filter(pk=snapshot.pk).first()
    if shell is None or deployment is None:
        return True
    if deployment.status not in states.TERMINAL:
        return False
    instance = deployment.allocations.first()
    if parent and job and job.resume and instance and not deployment.delete_wanted and _was_used(deployment):
        if not shell.is_storing:
            JobShell.objects.filter(pk=shell.pk).update(is_storing=True)
            request_checkpoints([instance.pk])
            return False
        if instance.checkpoint_due:
            return False
        _adopt_results(parent, job, instance)
    forget_shell(shell)
    return True


def _adopt_results(parent: Deployment, job: Allocation, instance: Allocation) -> None:
    """Let the job's next attempt start with the shell's checkpoint. The job's own results stay downloadable."""
    # If it has left nothing, its checkpoint is still the one that it started with. That is right only if it was lost.
    left = load_recorded_results(instance)
    was_read = left.attempt == instance.attempt and bool(left.places)
    were_all_deleted = was_read and not (any(left.places) or left.losses)
    checkpoint = None if were_all_deleted else instance.checkpoint
    Allocation.objects.filter(pk=job.pk).update(checkpoint=checkpoint, results_since=F("attempt") + 1)
    event = ShellResultsAdopted(job.name, instance.deployment_id)
    record_timeline_event(parent, EventKind.NOTICE, event, allocation=job)
    broadcast_deployment_change(parent)
