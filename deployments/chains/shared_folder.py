"""A script that waits for other scripts of its folder finds their files there, as it would after local runs."""

from collections.abc import Iterable, Sequence
from dataclasses import replace
from typing import Protocol

from capabilities.models import Identity
from deployments.chains.selectors import ChainedWork
from deployments.ensemble.document import deserialize_ensemble
from deployments.ensemble.job_defaults import GETS_PRIVATE_RESULTS, RUN_FOLDER, SINGLE_JOB_NAME
from deployments.ensemble.model import Ensemble
from deployments.formats.selection.local_git_rules import LocalGitRules
from deployments.models import Allocation, Deployment, Wait


class UploadUpdater(Protocol):
    """Applies the changes that jobs have made to their uploads, in this order, to another upload."""

    def __call__(
        self, owner: Identity, digest: str, jobs: Sequence[Allocation], *, git_rules: LocalGitRules | None
    ) -> str:
        """Return the digest of the updated upload."""


def list_folder_predecessors(waiter: ChainedWork, waits: Iterable[Wait]) -> list[Allocation]:
    """Return the jobs whose changes the waiter's upload lacks, in the order of their ends.

    They are its predecessors in the same folder, and theirs. A wait that mounts the results elsewhere does not count.
    """
    if not (folder := _find_script_folder(waiter)):
        return []
    ids: set[str] = set()
    waiting = [wait.after for wait in waits if not wait.path]
    while waiting:
        jobs = Deployment.objects.filter(pk__in=waiting, owner=waiter.owner, series="").exclude(pk__in=ids)
        found = {job.pk for job in jobs if _find_script_folder(job) == folder}
        ids |= found
        waiting = list(Wait.objects.filter(deployment__in=found, path="").values_list("after", flat=True))
    instances = Allocation.objects.filter(deployment__in=ids, current=True).exclude(attempt=0)
    return [
        instance
        for instance in instances.select_related("node", "deployment").order_by("ended_at")
        # Results that were downloaded before the upload are in it, unless the person has deleted them.
        if not instance.results_versions.filter(
            attempt=instance.attempt, fetched_at__lt=waiter.created_at
        ).exists()
    ]


def _find_script_folder(work: ChainedWork) -> str:
    ensemble = deserialize_ensemble(work.ensemble)
    job = ensemble.allocations.get(SINGLE_JOB_NAME)
    return ensemble.metadata.get(RUN_FOLDER, "") if job and job.workload.python and job.keep_changes else ""


def update_upload(
    ensemble: Ensemble, owner: Identity, jobs: Sequence[Allocation], update: UploadUpdater
) -> Ensemble:
    """Return the ensemble of a script with the changes of those jobs in its folder."""
    if not jobs:
        return ensemble
    spec = ensemble.allocations[SINGLE_JOB_NAME]
    git_rules = (
        None if GETS_PRIVATE_RESULTS in ensemble.metadata else LocalGitRules.from_metadata(ensemble.metadata)
    )
    files = tuple(
        replace(file, bundle=update(owner, file.bundle, jobs, git_rules=git_rules))
        if file.bundle and file.path == spec.keep_changes
        else file
        for file in spec.workload.files
    )
    updated = replace(spec, workload=replace(spec.workload, files=files))
    return replace(ensemble, allocations={**ensemble.allocations, SINGLE_JOB_NAME: updated})
