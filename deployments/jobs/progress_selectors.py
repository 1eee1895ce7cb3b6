"""Reads the progress of jobs for those who may read their logs."""

from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final, TypedDict

from django.utils import timezone

from capabilities.models import Identity
from capabilities.services import authorize
from deployments.jobs.rules.progress import ProgressBar, describe_progress, load_progress_bar
from deployments.models import Allocation, Deployment
from deployments.selectors import describe_access_denial

LOGS: Final = "/dms/node/deployment/logs"


class Progress(TypedDict):
    """The newest progress bar of a job, drawn `at` this time. `words` has its figures for people."""

    at: str
    description: str
    done: float
    total: float | None
    percent: int | None
    unit: str
    rate_per_s: float | None
    elapsed_s: int
    remaining_s: int | None
    postfix: str
    words: str


@dataclass(frozen=True, slots=True)
class JobProgress:
    """The newest bar of a job. Its rate and its time left only hold while the job runs."""

    bar: ProgressBar
    is_running: bool

    @property
    def words(self) -> str:
        """The figures of the bar for people."""
        return describe_progress(self.bar, is_running=self.is_running)

    def to_document(self) -> Progress:
        """Return the JSON object of the REST API."""
        bar = self.bar
        return {
            "at": bar.at.isoformat(),
            "description": bar.description,
            "done": bar.done,
            "total": bar.total,
            "percent": bar.percent,
            "unit": bar.unit,
            "rate_per_s": bar.rate_per_s if self.is_running else None,
            "elapsed_s": bar.elapsed_s,
            "remaining_s": bar.remaining_s if self.is_running else None,
            "postfix": bar.postfix,
            "words": self.words,
        }


def load_job_progress(identity: Identity, deployments: Iterable[Deployment]) -> dict[str, JobProgress]:
    """Return the progress of those deployments that are jobs with a bar, by their id, with one query for all."""
    candidates = {deployment.pk: deployment for deployment in deployments if deployment.only_tasks}
    rows = Allocation.objects.filter(deployment__in=list(candidates), current=True).order_by()
    tasks = list(
        rows.values_list(
            "deployment_id",
            "progress_bar",
            "status",
            "ended_at",
            "node__lost_at",
            "deployment__waits_for_machine",
        )
    )
    task_counts = Counter(deployment_id for deployment_id, *_ in tasks)
    progress = {
        deployment_id: JobProgress(
            bar, is_running=status == Allocation.Status.RUNNING and not (lost_at or waits)
        )
        for deployment_id, document, status, ended_at, lost_at, waits in tasks
        if task_counts[deployment_id] == 1
        and (bar := load_progress_bar(document))
        and not bar.is_outdated(ended_at or timezone.now())
        and not describe_access_denial(identity, candidates[deployment_id], LOGS)
    }
    return progress if progress and authorize(identity, LOGS).allowed else {}
