"""Finds the job or the array that an earlier `run` of the same command has made."""

from django.db.models import Q

from capabilities.models import Identity
from deployments.lifecycle.array_selectors import arrays_visible_to
from deployments.models import EXPECTED_TO_RUN, Allocation, Array, Deployment
from deployments.rules.names import NAME_MAX
from deployments.selectors import NEVER_RAN, find_last_active_deployment, visible_to
from deployments.spec.ensemble.job_defaults import RUN_COMMAND, RUN_FOLDER


def find_unfinished_job(owner: Identity, name: str, folder: str, command: str) -> Deployment | None:
    """Return the last job of this name and folder, if it still runs or can continue. An empty `command` is any."""
    in_folder = Q(**{f"metadata__{RUN_FOLDER}": folder}) if folder else ~Q(metadata__has_key=RUN_FOLDER)
    jobs = visible_to(owner).filter(
        in_folder, owner=owner, name=name[:NAME_MAX], site="", series="", metadata__has_key=RUN_COMMAND
    )
    if command:
        jobs = jobs.filter(**{f"metadata__{RUN_COMMAND}": command})
    jobs = jobs.order_by("-created_at")
    if active := jobs.filter(EXPECTED_TO_RUN).first():
        return active
    last = find_last_active_deployment(jobs.exclude(NEVER_RAN))
    if last is None:
        return None
    unfinished = last.allocations.exclude(status=Allocation.Status.COMPLETED)
    # Without `resume`, it has `fresh_results`, or nothing that could be continued.
    return last if unfinished.exclude(resume=None).exists() else None


def find_unfinished_array(owner: Identity, name: str, folder: str, command: str) -> Array | None:
    """Return the last array of this name, folder and command, unless all its tasks have succeeded."""
    metadata = {
        f"ensemble__V1__metadata__{RUN_FOLDER}": folder,
        f"ensemble__V1__metadata__{RUN_COMMAND}": command,
    }
    last = arrays_visible_to(owner).filter(Q(**metadata), owner=owner, name=name[:NAME_MAX]).first()
    return last if last and last.done < last.total else None
