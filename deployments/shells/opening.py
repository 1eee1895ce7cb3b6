"""Opens the shell of a failed or stopped job. `JobShell` describes the steps, and each request takes the next one."""

from dataclasses import replace
from datetime import datetime

from django.db import transaction

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from deployments.addresses.rules import WAKING
from deployments.costs.services.prices import check_plan_price, find_price_limit
from deployments.ensemble.document import serialize_ensemble
from deployments.ensemble.model import Ensemble
from deployments.machines.selectors import require_online_machine
from deployments.models import Allocation, Deployment, JobShell
from deployments.one_offs.services import inherit_machine_choice
from deployments.results.checkpoints import request_checkpoints
from deployments.rules import states
from deployments.rules.events import EventKind
from deployments.rules.references import NameOwners
from deployments.services.timeline import broadcast_deployment_change, record_timeline_event
from deployments.shells import rules
from deployments.shells.closing import has_failed_unused, lock_deployment, pass_on_results
from deployments.shells.job_start import build_closing_refusal, forget_shell
from deployments.shells.statements import ShellOpened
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
