"""Finds the jobs that have a cache."""

from deployments.ensemble.model import AllocationType
from deployments.models import Allocation
from deployments.rules.images import FETCH


def has_cache(allocation: Allocation) -> bool:
    """Say whether an allocation is a job that gets its person's cache.

    A site that does not say which of its people a job belongs to gets none, because they would all share it.
    """
    deployment, workload = allocation.deployment, allocation.parsed_spec.workload
    is_container_task = allocation.type == AllocationType.TASK and allocation.abilities.adds_job_init
    is_job = is_container_task and not workload.is_from_compose_file and workload.image != FETCH
    return is_job and bool(deployment.person or not deployment.site)
