"""The checkpoints of jobs that run on the site's own machine. They exist only in their containers.

A backup takes a snapshot of each, and leaves nothing of it on the running site, where it would take the job's disk.
A restore makes it the copy with which the job continues.
"""

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field
from datetime import datetime
from pathlib import Path

from django.conf import settings
from django.utils import timezone

from capabilities.rules.refusal import Refusal
from deployments.models import Allocation
from deployments.results.copies import list_running_attempts, record_results_copy
from dmsweb.backup.archive import SavedCheckpoint
from node.selectors import local_node
from workers.executors.base import ExecutorError
from workers.results.snapshots import take_single_snapshot
from workers.results.store import ResultsStore


@dataclass(slots=True)
class RunningJobsBackup:
    """The snapshots, their files by the names in a backup, and a sentence for each job that has none."""

    checkpoints: list[SavedCheckpoint] = field(default_factory=list)
    files: dict[str, Path] = field(default_factory=dict)
    problems: list[str] = field(default_factory=list)


def save_running_jobs(scratch: Path, progress: Callable[[str], None]) -> RunningJobsBackup:
    """Take the snapshots into a folder of the home. A job that fails does not hold up the others."""
    backup = RunningJobsBackup()
    for number, job in enumerate(_iter_local_jobs()):
        label = f"{job.deployment.name} of {job.owner}"
        progress(f"reading the results of the running job {label}")
        store, taken_at = ResultsStore(scratch / str(number)), timezone.now()
        try:
            snapshot = take_single_snapshot(job, store)
        except (Refusal, ExecutorError, OSError, EOFError, ValueError) as error:
            store.clean((), older_s=0)
            if list_running_attempts().filter(pk=job.pk, attempt=job.attempt).exists():
                backup.problems.append(f"the results of the running job {label} cannot be read: {error}")
            continue
        if not snapshot.bundle:
            continue
        place = ResultsStore.for_job(job).root.relative_to(settings.DMS_HOME.root)
        for path in store.list_bundle_files(snapshot.bundle):
            backup.files[(place / path.relative_to(store.root)).as_posix()] = path
        backup.checkpoints.append(
            SavedCheckpoint(
                allocation=job.pk,
                attempt=job.attempt,
                digest=snapshot.bundle,
                size_bytes=store.read_bundle(snapshot.bundle).size,
                places=list(snapshot.places),
                taken_at=taken_at.isoformat(),
            )
        )
    return backup


def _iter_local_jobs() -> Iterator[Allocation]:
    """Yield the site's own jobs on this machine. It has copies of those that run on others."""
    jobs = list_running_attempts().filter(deployment__site="", spec__results__isnull=False)
    for job in jobs.select_related("deployment", "owner", "node__identity"):
        if job.node == local_node() and job.parsed_spec.results and job.abilities.copies_running_results:
            yield job


def adopt_saved_checkpoints(checkpoints: Iterable[SavedCheckpoint]) -> None:
    """Let the jobs of a restored site continue with their snapshots, unless their containers turn out to exist."""
    for checkpoint in checkpoints:
        attempt = list_running_attempts().filter(pk=checkpoint["allocation"], attempt=checkpoint["attempt"])
        if (job := attempt.first()) is None:
            continue  # it ended before the database was saved, which therefore has its final results
        record_results_copy(
            job,
            digest=checkpoint["digest"],
            size_bytes=checkpoint["size_bytes"],
            places=checkpoint["places"],
            taken_at=datetime.fromisoformat(checkpoint["taken_at"]),
        )
        # The results of earlier attempts are older than the snapshot. Those of this attempt would be newer.
        attempt.exclude(resume=None).update(checkpoint=checkpoint["digest"], results_since=job.attempt)
