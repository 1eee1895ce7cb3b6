"""Finds the job or the array that an earlier `run` of the same command has made."""

from django.db.models import Exists, OuterRef, Q, QuerySet

from capabilities.models import Identity
from deployments.arrays.selectors import arrays_visible_to
from deployments.ensemble.job_defaults import RUN_COMMAND, RUN_FOLDER
from deployments.models import EXPECTED_TO_RUN, Allocation, Array, Deployment
from deployments.results.retention import (
    list_instances_with_results_elsewhere,
    list_unfetched_versions,
)
from deployments.rules.names import NAME_MAX
from deployments.selectors import NEVER_RAN, find_last_active_deployment, visible_to


def find_last_job(owner: Identity, name: str, folder: str, command: str) -> Deployment | None:
    """Return the job of this name and folder that runs, or else has run last. An empty `command` is any."""
    jobs = _list_jobs_of_folder(owner, folder).filter(name=name[:NAME_MAX])
    if command:
        jobs = jobs.filter(**{f"metadata__{RUN_COMMAND}": command})
    jobs = jobs.order_by("-created_at")
    return jobs.filter(EXPECTED_TO_RUN).first() or find_last_active_deployment(jobs.exclude(NEVER_RAN))


def is_unfinished(job: Deployment) -> bool:
    """Say whether a job still runs, or can continue."""
    # Without `resume`, it has `fresh_results`, or nothing that could be continued.
    unfinished = job.allocations.exclude(status=Allocation.Status.COMPLETED).exclude(resume=None)
    return job.expected_to_run or unfinished.exists()


def list_unfetched_instances(owner: Identity, folder: str) -> QuerySet[Allocation]:
    """Return the instances of a folder's ended jobs whose results nobody has downloaded, the oldest first."""
    ended = _list_jobs_of_folder(owner, folder).exclude(EXPECTED_TO_RUN)
    unfetched = list_unfetched_versions().filter(allocation=OuterRef("pk"), attempt=OuterRef("attempt"))
    elsewhere = list_instances_with_results_elsewhere().filter(pk=OuterRef("pk"))
    instances = Allocation.objects.filter(
        Exists(unfetched) | Exists(elsewhere), deployment__in=ended, current=True
    )
    return instances.order_by("deployment__created_at")


def _list_jobs_of_folder(owner: Identity, folder: str) -> QuerySet[Deployment]:
    in_folder = Q(**{f"metadata__{RUN_FOLDER}": folder}) if folder else ~Q(metadata__has_key=RUN_FOLDER)
    return visible_to(owner).filter(in_folder, owner=owner, site="", series="", metadata__has_key=RUN_COMMAND)


def find_unfinished_array(owner: Identity, name: str, folder: str, command: str) -> Array | None:
    """Return the last array of this name, folder and command, unless all its tasks have succeeded."""
    metadata = {
        f"ensemble__V1__metadata__{RUN_FOLDER}": folder,
        f"ensemble__V1__metadata__{RUN_COMMAND}": command,
    }
    last = arrays_visible_to(owner).filter(Q(**metadata), owner=owner, name=name[:NAME_MAX]).first()
    return last if last and last.done < last.total else None
