"""Gets the summary of each run's metrics: a stored one while the job does not run, and otherwise from its files."""

import hashlib
import time
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from datetime import timedelta
from typing import Final

from django.core.cache import cache
from django.db import IntegrityError
from django.utils import timezone
from pydantic import TypeAdapter

from capabilities.models import Identity
from capabilities.rules.refusal import Refusal
from capabilities.rules.version import RELEASE
from deployments.comparisons.rules import Figures, RunCurve, RunSummary, summarize_metrics
from deployments.metrics.services import load_job_metrics
from deployments.models import Allocation, Deployment, MetricsSummary, ResultsVersion
from deployments.results.job_results import JobResults
from deployments.results.versions import describe_results_obstacle
from deployments.rules.states import ALLOCATION_TERMINAL, AllocationStatus
from deployments.selectors import READ_RESULTS, describe_access_denial
from deployments.sharing.checks import find_capability_refusal
from deployments.uploads.services import get_results_source

# A request opens no further results after this time. The next request goes on.
READING_S: Final = 3.0
# The last reading of a running job stands in while a request has no time for it, or its machine does not answer.
READING_KEPT_S: Final = 600
RESULTS_DUE: Final = timedelta(minutes=10)
FORBIDDEN: Final = "You may not read the files, so the metrics are hidden."
AWAITED: Final = "The results have not reached this site yet, so the figures are not final."
DELETED: Final = "The results are no longer stored, and neither are their metrics."

FIGURES: Final = TypeAdapter(dict[str, Figures])
CURVES: Final = TypeAdapter(dict[str, RunCurve])


@dataclass(frozen=True, slots=True)
class _Reading:
    """A summary that may still change, with the time and the `_Source.revision` of its reading."""

    at: float
    revision: str
    summary: RunSummary


READING: Final = TypeAdapter(_Reading)
UNREAD: Final = _Reading(0.0, "", RunSummary())


@dataclass(frozen=True, slots=True)
class _Source:
    """The allocation that has a job's metrics, and the newest version of its results unless it runs."""

    job_id: str
    allocation_id: str
    attempt: int
    status: str
    version_id: int | None
    digest: str

    @property
    def revision(self) -> str:
        # A later release may read more formats, and a finished job's last line needs no line break.
        # The version is still that of an earlier attempt while the results of the last one are on their way.
        parts = f"{RELEASE}:{self.digest}:{self.allocation_id}:{self.attempt}:{self.status}"
        return hashlib.sha256(parts.encode()).hexdigest()

    @property
    def cache_key(self) -> str:
        return f"run-summary:{RELEASE}:{self.allocation_id}:{self.attempt}"


class SummaryLoader:
    """The summaries of some jobs, for one person. Only results without a stored summary are opened."""

    def __init__(self, identity: Identity, *, source: str, remote_addr: str, may_wait: bool) -> None:
        """Without `may_wait`, no results are opened: a page is first rendered with what is known."""
        self._identity, self._source, self._remote_addr = identity, source, remote_addr
        self._reading_s = READING_S if may_wait else 0.0
        self._summaries: dict[str, RunSummary] = {}
        self._stored_versions: dict[str, int] = {}
        # The ids of the loaded jobs whose files the person may read.
        self.readable: set[str] = set()

    def load_summaries(self, jobs: Sequence[Deployment]) -> Mapping[str, RunSummary]:
        """Return the summary of each job by its id. The curves of stored ones are left to `load_curves`."""
        may_read_files = find_capability_refusal(self._identity, READ_RESULTS) is None
        self.readable = readable = {
            job.pk
            for job in jobs
            if may_read_files and not describe_access_denial(self._identity, job, READ_RESULTS)
        }
        self._summaries = {
            job.pk: RunSummary(notes=[] if job.pk in readable else [FORBIDDEN]) for job in jobs
        }
        sources = _find_sources(readable)
        self._load_stored(sources)
        self._read_results([source for source in sources if source.job_id not in self._stored_versions])
        return self._summaries

    def load_curves(self, job_ids: Collection[str]) -> dict[str, dict[str, RunCurve]]:
        """Return the curves of some of those jobs."""
        curves = {key: self._summaries[key].curves for key in job_ids}
        stored = {self._stored_versions[key]: key for key in job_ids if key in self._stored_versions}
        for version_id, document in MetricsSummary.objects.filter(pk__in=stored).values_list("pk", "curves"):
            curves[stored[version_id]] = CURVES.validate_python(document)
        return curves

    def _load_stored(self, sources: Sequence[_Source]) -> None:
        by_version = {source.version_id: source for source in sources if source.version_id}
        rows = MetricsSummary.objects.filter(pk__in=by_version)
        for version_id, revision, figures, notes in rows.values_list("pk", "revision", "figures", "notes"):
            if (source := by_version[version_id]).revision == revision:
                self._summaries[source.job_id] = RunSummary(FIGURES.validate_python(figures), notes=notes)
                self._stored_versions[source.job_id] = version_id

    def _read_results(self, sources: Sequence[_Source]) -> None:
        """Read as many as the time allows, the longest unread first, so that each gets its turn."""
        if not sources:
            return
        deadline = time.monotonic() + self._reading_s
        cached = cache.get_many([source.cache_key for source in sources])
        readings = {key: READING.validate_python(document) for key, document in cached.items()}
        for source in sorted(sources, key=lambda source: readings.get(source.cache_key, UNREAD).at):
            reading = readings.get(source.cache_key, UNREAD)
            summary = reading.summary
            if time.monotonic() < deadline:
                summary = self._read_summary(source, previous=summary)
            elif reading.revision != source.revision:
                summary = replace(summary, is_reading=True)
            self._summaries[source.job_id] = summary

    def _read_summary(self, source: _Source, previous: RunSummary) -> RunSummary:
        """Open the results of a job, and keep their summary: in the database if it cannot change any more."""
        try:
            summary, is_final = self._open_results(source, previous)
        except Refusal as refusal:
            note = f"The results cannot be read at the moment: {refusal.detail}."
            summary, is_final = replace(previous, notes=[note], is_reading=False), False
        if is_final:
            _store_summary(source, summary)
            cache.delete(source.cache_key)
        else:
            document = READING.dump_python(_Reading(time.time(), source.revision, summary), mode="json")
            cache.set(source.cache_key, document, READING_KEPT_S)
        return summary

    def _open_results(self, source: _Source, previous: RunSummary) -> tuple[RunSummary, bool]:
        """Return the summary, and whether it is the complete one of the source's version. Raise Refusal."""
        allocation = Allocation.objects.filter(pk=source.allocation_id).first()
        if allocation is None:  # it was deleted meanwhile
            return RunSummary(), False
        results = JobResults(allocation, self._identity, source=self._source, remote_addr=self._remote_addr)
        has_ended = allocation.status in ALLOCATION_TERMINAL
        if has_ended and get_results_source().awaited(allocation):
            # A job that has failed or was stopped may have a copy from the time when it ran.
            known = replace(previous, notes=[], is_reading=False)
            if results.saved:
                known = summarize_metrics(load_job_metrics(results))
            is_reading = known.is_reading or _are_results_due(allocation)
            return replace(known, notes=[AWAITED, *known.notes], is_reading=is_reading), False
        if has_ended and results.reader is None:
            versions = ResultsVersion.objects.filter(
                pk__in=[source.version_id] if source.version_id else [], digest=""
            )
            notes = [DELETED] if versions.filter(size_bytes__gt=0).exists() else []
            return RunSummary(notes=notes), versions.exists()
        metrics = load_job_metrics(results)
        version = results.reader.version if results.reader else None
        is_source = version is not None and (version.pk, version.digest) == (source.version_id, source.digest)
        is_complete = not (metrics.is_reading or metrics.has_read_failure)
        return summarize_metrics(metrics), is_source and is_complete and allocation.status == source.status


def _are_results_due(allocation: Allocation) -> bool:
    """Say whether awaited results are worth a wait, because they may change which run is best."""
    ended_at = allocation.end_known_at or allocation.created_at
    return timezone.now() - ended_at < RESULTS_DUE and not describe_results_obstacle(allocation)


def _find_sources(job_ids: Collection[str]) -> list[_Source]:
    """Return the first allocation with results of each job that has started."""
    allocations = Allocation.objects.filter(deployment__in=job_ids, current=True, spec__results__isnull=False)
    first_allocations: dict[str, tuple[str, str, int, str]] = {}
    for job_id, key, name, attempt, status in allocations.values_list(
        "deployment", "pk", "name", "attempt", "status"
    ):
        first_allocations.setdefault(job_id, (key, name, attempt, status))
    versions = ResultsVersion.objects.filter(allocation__deployment__in=job_ids).reverse()
    newest = {
        (job_id, name): (version_id, digest)
        for job_id, name, version_id, digest in versions.values_list(
            "allocation__deployment", "allocation__name", "pk", "digest"
        )
    }
    sources = []
    for job_id, (key, name, attempt, status) in first_allocations.items():
        version = None if status == AllocationStatus.RUNNING else newest.get((job_id, name))
        if attempt or version:
            version_id, digest = version or (None, "")
            sources.append(_Source(job_id, key, attempt, status, version_id, digest))
    return sources


def _store_summary(source: _Source, summary: RunSummary) -> None:
    columns = {
        "revision": source.revision,
        "figures": FIGURES.dump_python(summary.figures, mode="json"),
        "notes": summary.notes,
        "curves": CURVES.dump_python(summary.curves, mode="json"),
    }
    with suppress(IntegrityError):  # the version was deleted meanwhile
        MetricsSummary.objects.update_or_create(version_id=source.version_id, defaults=columns)
