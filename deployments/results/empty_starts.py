"""Finds the jobs that a start would begin without their results, so that a page can ask first."""

from collections.abc import Collection, Iterable

from deployments.ensemble.graph import list_intermediate_tasks
from deployments.ensemble.groups import include_group_replicas
from deployments.models import Allocation, Deployment
from deployments.results.rules.continuation import starts_empty
from deployments.rules.states import ALLOCATION_TERMINAL
from deployments.versions.selectors import load_version_ensemble


def filter_jobs_starting_empty(instances: Iterable[Allocation], resume: bool | None = None) -> list[str]:
    """Return the names of the ended jobs among these that may have results, and would start without them."""
    return sorted(
        instance.name
        for instance in instances
        if instance.resume
        and instance.status in ALLOCATION_TERMINAL
        and instance.attempt >= (instance.results_since or 1)
        and starts_empty(instance.status, resume)
    )


def list_jobs_starting_empty(
    deployment: Deployment, chosen: Collection[str] = (), resume: bool | None = None
) -> list[str]:
    """Return the jobs that begin without their results if the `chosen` allocations start, or else the deployment."""
    instances = list(deployment.allocations.defer("spec"))
    if not filter_jobs_starting_empty(instances, resume):
        return []
    unfinished = {row.name for row in instances if row.status != Allocation.Status.COMPLETED}
    names = set(chosen) or unfinished or {row.name for row in instances}
    ensemble = load_version_ensemble(deployment.version_id)
    names &= ensemble.allocations.keys()
    names = include_group_replicas(ensemble, names | list_intermediate_tasks(ensemble, names))
    return filter_jobs_starting_empty((row for row in instances if row.name in names), resume)
