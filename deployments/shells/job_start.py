"""Holds the start of a job back until its shell has ended, and the job has the shell's results."""

from typing import Final

from django.db.models import Q

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from deployments.addresses.rules import WAKING
from deployments.machines.selectors import find_offline_work
from deployments.models import Allocation, Deployment, JobShell
from deployments.results.checkpoints import NOT_DUE
from node.wake import NETWORK_QUEUE, enqueue_now

CLOSE_SHELL: Final = "workers.tasks.orchestrate.close_shell"


def require_closed_shells(jobs: Q) -> None:
    """Have the shells that match `jobs` closed, and raise the Refusal `waking` until they are.

    A worker closes them, because the refusal undoes whatever the caller's transaction writes.
    """
    waiting = []
    for shell in JobShell.objects.filter(jobs).select_related("deployment"):
        if shell.deployment is None or shell.deployment.delete_wanted:
            forget_shell(shell)
        else:
            enqueue_now(CLOSE_SHELL, shell.pk, queue=NETWORK_QUEUE)
            waiting.append(shell.deployment)
    if waiting:
        raise build_closing_refusal(waiting[0])


def build_closing_refusal(deployment: Deployment) -> Refusal:
    """Return the refusal for whoever needs the results of this shell. A client waits only if they can come."""
    problems = [instance.checkpoint_problem for instance in deployment.allocations.all()]
    problems += (f"it is {work.describe()}" for work in find_offline_work(deployment.allocations.all()))
    if problem := next(filter(None, problems), None):
        return Refusal(
            "shell_results_missing",
            f"the changes made in {deployment.name} have not arrived: {problem}",
            status=409,
            hint=f"{DMS} delete {deployment.pk[:8]} --stop gives them up; the job keeps its earlier results",
        )
    detail = f"{deployment.name} ends first, so that the job gets the changes made there"
    return Refusal(WAKING, detail, status=409, hint="ask again in a moment")


def forget_shell(shell: JobShell) -> None:
    """Delete the row of a shell, so that its job can start."""
    job = Allocation.objects.filter(pk=shell.job_id or "")
    job.update(**NOT_DUE)
    # A job that starts empty each time had a checkpoint only for its shell.
    job.filter(resume=None).update(checkpoint=None)
    JobShell.objects.filter(pk=shell.pk).delete()
