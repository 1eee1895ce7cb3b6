"""Compares runs. The page, the REST API and through that the command line and the Python API all get this."""

import hashlib
import time
from collections import Counter, defaultdict
from collections.abc import Collection, Mapping
from dataclasses import dataclass, replace
from typing import Any, Final, Self

from django.core.cache import cache
from django.http import HttpResponse, QueryDict
from django.utils import timezone

from capabilities.models import Identity
from capabilities.rules.refusal import Refusal
from capabilities.rules.version import RELEASE
from deployments.code.rules.difference import ProjectFiles
from deployments.code.rules.files import EarlierResultPaths
from deployments.code.summary import COMMIT, UNCOMMITTED
from deployments.code.uploads import JobUpload, list_project_mounts
from deployments.comparisons.rules import (
    CodeHistory,
    ComparedRun,
    Comparison,
    Goal,
    MarkedCode,
    MetricColumn,
    RunSummary,
    build_unknown_metric_refusal,
    drop_repeated_parameters,
    iter_csv_rows,
    keep_differences,
    list_metric_columns,
    list_parameter_names,
    merge_notes,
    pick_values,
    rank_runs,
)
from deployments.comparisons.selectors import (
    SelectedRuns,
    load_parameters,
    select_named_runs,
    select_project_runs,
)
from deployments.comparisons.summaries import SummaryLoader
from deployments.jobs.selectors import sum_run_times
from deployments.models import Version
from deployments.pages.listing import build_deployment_rows
from deployments.uploads.services import locate_bundle_store
from node.pages.rules.spreadsheets import format_csv

LIST: Final = "/dms/node/deployment/list"
KEYS_MAX: Final = 200
VALUES_HIDDEN: Final = "You may only watch, so the arguments and variables are hidden."

# A request opens no further upload after this time. The next request goes on.
READING_S: Final = 2.0
MARK_KEPT_S: Final = 30 * 24 * 3600


@dataclass(frozen=True, slots=True)
class ComparisonRequest:
    """The `keys` of jobs and arrays, or else the `folders` that may be a project, and the order of the runs."""

    keys: tuple[str, ...] = ()
    folders: tuple[str, ...] = ()
    sort: str = ""
    goal: Goal | None = None

    @classmethod
    def parse(cls, query: QueryDict) -> Self:
        """Read the parameters `run`, `folder`, `sort` and `goal` of an address. Raise Refusal."""
        keys, folders = (
            tuple(dict.fromkeys(filter(None, query.getlist(name)))) for name in ("run", "folder")
        )
        sort, goal = query.get("sort", ""), query.get("goal", "")
        if not 0 < len(keys) + len(folders) <= KEYS_MAX:
            raise Refusal("invalid_request", f"name 1 to {KEYS_MAX} jobs or arrays to compare")
        if any("\0" in text for text in (*keys, *folders, sort)):
            raise Refusal("invalid_request", "a name cannot have a NUL character")
        if goal and goal not in tuple(Goal):
            raise Refusal("invalid_request", f"the goal is {Goal.LOWEST} or {Goal.HIGHEST}")
        return cls(keys, folders, sort, Goal(goal) if goal else None)

    def select_runs(self, identity: Identity) -> SelectedRuns:
        """Return the runs that it names. Raise Refusal."""
        if self.keys:
            return select_named_runs(identity, self.keys)
        return select_project_runs(identity, self.folders)


def compare_runs(
    identity: Identity,
    selected: SelectedRuns,
    request: ComparisonRequest,
    loader: SummaryLoader,
    *,
    curves: int,
) -> Comparison:
    """Return the table of the runs. So many of the first runs have their `curves`. Raise Refusal."""
    summaries = loader.load_summaries(selected.jobs)
    history = load_code_history(selected, loader.readable)
    is_reading = history.is_reading or any(summary.is_reading for summary in summaries.values())
    columns, sort = list_metric_columns(summaries.values(), request.sort, request.goal)
    if request.sort and columns and not (sort or is_reading):
        raise build_unknown_metric_refusal(request.sort, columns)
    differences = keep_differences(load_parameters(identity, selected.jobs))
    differences = drop_repeated_parameters(
        differences, {job.pk for job in selected.jobs if job.is_array_task}
    )
    runs = rank_runs(_build_runs(selected, differences, summaries, columns, history), sort)
    curves_by_run = loader.load_curves([run.id for run in runs[:curves]])
    runs[:curves] = [replace(run, curves=curves_by_run[run.id]) for run in runs[:curves]]

    name_counts = Counter(run.name for run in runs)
    labels = {run.id: run.name if name_counts[run.name] == 1 else run.id[:8] for run in runs}
    notes = merge_notes(
        (label, [*summaries[key].notes, *([] if key in differences else [VALUES_HIDDEN])])
        for key, label in labels.items()
    )
    notes_by_job = history.map_notes()
    code_notes = merge_notes((label, notes_by_job.get(key, ())) for key, label in labels.items())
    parameters = list_parameter_names(differences)
    return Comparison(
        runs,
        parameters,
        columns,
        sort,
        [*selected.notes, *notes],
        is_reading,
        history.find_newest_job(),
        code_notes,
    )


def _build_runs(
    selected: SelectedRuns,
    differences: Mapping[str, Mapping[str, str]],
    summaries: Mapping[str, RunSummary],
    columns: list[MetricColumn],
    history: CodeHistory,
) -> list[ComparedRun]:
    durations = sum_run_times(list(summaries), timezone.now())
    goals = {column.name: column.goal for column in columns}
    newest_job = history.find_newest_job()
    return [
        ComparedRun(
            id=job.pk,
            name=job.name,
            shown=row.shown,
            created_at=job.created_at,
            duration_s=durations.get(job.pk),
            commit=job.metadata.get(COMMIT, ""),
            has_changes=job.metadata.get(UNCOMMITTED) == "true",
            parameters=differences.get(job.pk, {}),
            metrics={
                name: pick_values(figures, goals[name]) for name, figures in summaries[job.pk].figures.items()
            },
            code=history.get_mark(job.pk),
            has_older_code=history.has_older_code(job.pk, newest_job),
        )
        for job, row in zip(selected.jobs, build_deployment_rows(selected.jobs), strict=True)
    ]


def build_csv_response(comparison: Comparison) -> HttpResponse:
    """Return the table as a file. Raise Refusal while it is incomplete, because a file cannot say so."""
    if comparison.is_reading:
        raise Refusal("still_reading", "the metrics are still being read", status=409, hint="ask again")
    response = HttpResponse(format_csv(iter_csv_rows(comparison)), content_type="text/csv; charset=utf-8")
    response.headers["Content-Disposition"] = 'attachment; filename="runs.csv"'
    return response


@dataclass(frozen=True, slots=True)
class _Project:
    """All that decides a mark."""

    owner: Identity
    digest: str
    results: EarlierResultPaths

    @classmethod
    def find(cls, owner: Identity, ensemble: Mapping[str, Any]) -> _Project | None:
        mounts = list_project_mounts(ensemble["V1"].get("allocations") or {})
        results = EarlierResultPaths.parse(ensemble["V1"].get("metadata") or {})
        return cls(owner, mounts[0].bundle, results) if mounts else None

    @property
    def cache_key(self) -> str:
        parts = f"{RELEASE}:{self.owner.pk}:{self.digest}:{sorted(self.results.tops)!a}"
        return f"code-mark:{hashlib.sha256(parts.encode()).hexdigest()}"

    def compute_mark(self) -> str:
        """Return the mark; empty if the site no longer has the upload."""
        entries = JobUpload(locate_bundle_store(self.owner, self.digest), self.digest, "").entries
        return "" if entries is None else ProjectFiles.split(entries, self.results).compute_mark()


def load_code_history(selected: SelectedRuns, readable: Collection[str]) -> CodeHistory:
    """Return the code of each version of those jobs whose ids are `readable`, and of their arrays."""
    jobs = {job.pk: job for job in selected.jobs if job.pk in readable and not job.site}
    rows = Version.objects.filter(deployment__in=jobs).order_by("created_at", "number")
    versions = [
        (job_id, number, project)
        for job_id, number, ensemble in rows.values_list("deployment", "number", "ensemble").iterator()
        if (project := _Project.find(jobs[job_id].owner, ensemble))
    ]
    owners = {job.series: job.owner for job in jobs.values()}
    arrays = {
        array.series: project
        for array in selected.arrays
        if array.series in owners and (project := _Project.find(owners[array.series], array.ensemble))
    }
    marks = _load_marks({*(project for *_, project in versions), *arrays.values()})
    by_job = defaultdict[str, list[MarkedCode]](list)
    for order, (job_id, number, project) in enumerate(versions):
        by_job[job_id].append(MarkedCode(marks.get(project, ""), project.digest, number, order))
    continued = {
        job_id
        for job_id, codes in by_job.items()
        if (project := arrays.get(jobs[job_id].series)) and marks.get(project, "") not in ("", codes[-1].mark)
    }
    is_reading = any(project not in marks for project in (*(row[2] for row in versions), *arrays.values()))
    return CodeHistory(dict(by_job), continued, is_reading)


def _load_marks(projects: Collection[_Project]) -> dict[_Project, str]:
    """Return the marks that the cache has, and as many others as the time allows."""
    deadline = time.monotonic() + READING_S
    cached: dict[str, str] = cache.get_many([project.cache_key for project in projects])
    marks = {project: cached[project.cache_key] for project in projects if project.cache_key in cached}
    for project in projects:
        if project not in marks:
            marks[project] = project.compute_mark()
            if marks[project]:
                cache.set(project.cache_key, marks[project], MARK_KEPT_S)
                if time.monotonic() > deadline:
                    break
    return marks
