"""Opens and ends the shell of a failed or stopped job, and passes its results on to the job."""

from dataclasses import replace
from datetime import datetime, timedelta

from django.db import transaction
from django.db.models import F, Max, Q

from capabilities.config.numbers import NUMBERS
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from deployments.addresses.rules import WAKING
from deployments.addresses.traffic import load_last_uses
from deployments.costs.services.prices import check_plan_price, find_price_limit
from deployments.ensemble.document import serialize_ensemble
from deployments.ensemble.model import Ensemble
from deployments.machines.selectors import require_online_machine
from deployments.models import Allocation, Deployment, ExecSession, JobShell
from deployments.one_offs.services import inherit_machine_choice
from deployments.results.checkpoints import request_checkpoints
from deployments.results.versions import load_recorded_results
from deployments.rules import states
from deployments.rules.events import EventKind
from deployments.rules.references import NameOwners
from deployments.services.stop import request_deployment_stop
from deployments.services.timeline import broadcast_deployment_change, record_timeline_event
from deployments.shells import rules
from deployments.shells.job_start import build_closing_refusal, forget_shell
from deployments.shells.statements import ShellClosedForStart, ShellOpened, ShellResultsAdopted, ShellUnused
from deployments.sleep.selectors import load_instance_activities
from deployments.submission import gate
from deployments.submission.services import submit_deployment
from deployments.submission.submitted_file import parse_submitted_file
from deployments.versions.selectors import load_version_ensemble
from node.profile.rules.money import ABOVE_LIMIT

Status = Allocation.Status


def is_open_to_shell(job: Allocation) -> bool:
    """Return whether an allocation is a job that has failed or was stopped, and that only a person starts again."""
    deployment = job.deployment
    if (
        deployment.status not in states.TERMINAL
        or deployment.paused
        or deployment.site
        or deployment.is_shell
    ):
        return False
    has_ended_early = job.current and job.status in (Status.FAILED, Status.TERMINATED)
    return has_ended_early and rules.can_have_shell(job.parsed_spec)


def open_job_shell(job: Allocation, now: datetime) -> Allocation:
    """Return the running instance of a job's shell. Raise the Refusal `waking` until there is one."""
    require_online_machine(job)
    shell = _find_or_create_shell(job)
    if shell.deployment is None:
        _submit_shell(shell, job, now)
    elif shell.deployment.stopping or shell.deployment.status in states.TERMINAL:
        _clear_ended_shell(shell, shell.deployment)
    elif instance := shell.deployment.allocations.filter(status=Status.RUNNING).first():
        # The ticket's session comes later, and the shell must not count as unused in between.
        Deployment.objects.filter(pk=shell.deployment.pk).update(used_at=now)
        return instance
    detail = f"{job.deployment.name} does not run; a shell with its files opens: {_describe_progress(job)}"
    raise Refusal(WAKING, detail, status=409, hint="ask again in a moment")


@transaction.atomic
def _find_or_create_shell(job: Allocation) -> JobShell:
    deployment = lock_deployment(job.deployment_id)
    if deployment is None or deployment.status not in states.TERMINAL:
        raise Refusal(WAKING, f"{job.deployment.name} has been started again", status=409)
    shell, is_new = JobShell.objects.select_related("deployment").get_or_create(job=job)
    if is_new and job.parsed_spec.results:
        request_checkpoints([job.pk])
    return shell


def _clear_ended_shell(shell: JobShell, deployment: Deployment) -> None:
    """Make way for a new shell. Raise Refusal if this one could not start, or if its results have yet to come."""
    if has_failed_unused(deployment):
        forget_shell(shell)
        raise Refusal(
            "shell_failed",
            f"the shell could not start: {deployment.reason}",
            status=409,
            hint=f"{DMS} show {deployment.pk[:8]} has the details",
        )
    if not pass_on_results(shell):
        raise build_closing_refusal(deployment)


def _submit_shell(shell: JobShell, job: Allocation, now: datetime) -> None:
    """Submit the deployment of a shell, once the job's checkpoint is made."""
    job.refresh_from_db(fields=["checkpoint", "checkpoint_due", "checkpoint_problem"])
    if job.checkpoint_problem:
        forget_shell(shell)
        raise Refusal("shell_failed", f"the shell could not start: {job.checkpoint_problem}", status=409)
    if job.checkpoint_due:
        return
    parent = job.deployment
    submitted = parse_submitted_file(serialize_ensemble(_choose_ensemble(job)), stored=True)
    with transaction.atomic():
        lock_deployment(parent.pk)
        waiting = JobShell.objects.filter(pk=shell.pk, deployment=None)
        if not waiting.exists():
            return  # another request was faster, or the job has been started
        deployment = submit_deployment(
            owner=parent.owner,
            node=parent.orchestrator,
            ensemble=replace(submitted, name_owners=NameOwners.parse(parent.name_owners)),
            now=now,
            name=rules.format_shell_name(parent.name),
            machines=inherit_machine_choice(parent, submitted.parsed.require_ensemble()),
        )
        if job.checkpoint:
            deployment.first_checkpoints = {job.name: job.checkpoint}
            deployment.save(update_fields=["first_checkpoints"])
        waiting.update(deployment=deployment)
        event = ShellOpened(job.name, deployment.pk, actor=str(parent.owner))
        record_timeline_event(parent, EventKind.NOTICE, event, allocation=job)
        broadcast_deployment_change(parent)


def _choose_ensemble(job: Allocation) -> Ensemble:
    """Return the shell's ensemble. It has the job's GPUs only if it gets them at once, and within the price limit.

    This may wait for other sites, so the caller holds no lock.
    """
    parent = job.deployment
    ensemble = rules.build_shell_ensemble(
        load_version_ensemble(job.version_id), job.name, job_id=parent.pk, peer=job.node.peer_id
    )
    work = gate.AdmissionRequest(
        owner=parent.owner,
        node=parent.orchestrator,
        ensemble=ensemble,
        machines=inherit_machine_choice(parent, ensemble),
    )
    if job.parsed_spec.resources.gpus:
        placement = work.plan_placement()
        if not placement.placeable or check_plan_price(find_price_limit(parent.owner), placement).why:
            work = replace(work, ensemble=rules.remove_gpus(ensemble))
    try:
        gate.require_owner_approval(work, agreed=False)
    except Refusal as refusal:
        if refusal.code == ABOVE_LIMIT:
            refusal.hint = "raise your price limit for as long as you need the shell"
        raise
    return work.ensemble


def _describe_progress(job: Allocation) -> str:
    shell = JobShell.objects.select_related("deployment").filter(job=job).first()
    if shell is None or shell.deployment is None:
        return "its results are collected"
    instance = shell.deployment.allocations.defer("spec").first()
    progress = (instance and instance.progress) or "it starts"
    spec = load_version_ensemble(shell.deployment.version_id).allocations[job.name]
    if job.parsed_spec.resources.gpus and not spec.resources.gpus:
        return f"{progress}, without a GPU, because none is available now"
    return progress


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
