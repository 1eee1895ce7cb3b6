"""Finds the runs to compare, reads their parameters, and tells apart the jobs that have the same name."""

from collections import defaultdict
from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass
from typing import Final

from django.db.models import Q, QuerySet

from capabilities.models import Identity
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from deployments.arrays.pages.lines import ArrayLine
from deployments.arrays.selectors import arrays_visible_to, get_array
from deployments.comparisons.rules import format_parameters, keep_differences, list_parameters
from deployments.ensemble.job_defaults import RUN_FOLDER
from deployments.ensemble.workload.model import Workload
from deployments.models import ARRAY_SERIES_PREFIX, Array, ArrayTask, Deployment
from deployments.pages.listing import COLUMNS_READ, DeploymentRow
from deployments.rules.states import SHELL_OF
from deployments.selectors import deployment_get, visible_to
from deployments.sharing.checks import find_capability_refusal, may_read_values

RUNS_MAX: Final = 1_000
ARRAY_INFO: Final = "/dms/node/deployment/info/array"

# `ps` cuts names, and a script's name ends with its arguments.
NAME_CHARS_SEEN: Final = 30
LABEL_MAX_CHARS: Final = 120


@dataclass(frozen=True, slots=True)
class SelectedRuns:
    """Jobs in the order of their submission, with the arrays that were named, and what was left out."""

    jobs: list[Deployment]
    arrays: list[Array]
    notes: list[str]


def select_named_runs(identity: Identity, keys: Collection[str]) -> SelectedRuns:
    """Return the jobs with these ids or names, and the last try of each task of such arrays. Raise Refusal.

    A name means all of the caller's jobs that have it, and the newest such array.
    """
    named = Q(pk__in=keys) | Q(owner=identity, name__in=keys)
    jobs = _select_jobs(identity).filter(named)
    arrays = {
        array.pk if array.pk in keys else array.name: array
        for array in arrays_visible_to(identity).filter(named).order_by("created_at")
    }
    matched = {key for pair in jobs.order_by().values_list("pk", "name") for key in pair}
    job_ids = []
    for key in (key for key in keys if key not in matched and key not in arrays):
        work = _get_job_or_array(identity, key)
        if isinstance(work, Array):
            arrays[key] = work
        else:
            job_ids.append(work.pk)
    if arrays and (refusal := find_capability_refusal(identity, ARRAY_INFO)):
        raise refusal
    last_tries = ArrayTask.objects.filter(array__in=list(arrays.values())).values("deployment")
    selected = Q(pk__in=jobs.values("pk")) | Q(pk__in=job_ids) | Q(pk__in=last_tries)
    return _load_selection(_select_jobs(identity).filter(selected), list(dict.fromkeys(arrays.values())))


def select_project_runs(identity: Identity, folders: Sequence[str]) -> SelectedRuns:
    """Return the caller's jobs and tasks that were sent from the first of these folders that has any. Raise Refusal."""
    last_tries = ArrayTask.objects.filter(array__owner=identity).values("deployment")
    is_run = Q(series="") | Q(series__startswith=ARRAY_SERIES_PREFIX, pk__in=last_tries)
    jobs = _select_jobs(identity).filter(is_run, owner=identity)
    field = f"metadata__{RUN_FOLDER}"
    used = set(jobs.filter(**{f"{field}__in": folders}).order_by().values_list(field, flat=True).distinct())
    folder = next((folder for folder in folders if folder in used), None)
    if folder is None:
        hint = f"change into the project's folder, or name jobs or an array; {DMS} ps --all lists them"
        raise Refusal("no_runs", "you have no runs of the project in this folder", status=404, hint=hint)
    return _load_selection(jobs.filter(**{field: folder}), [])


def _select_jobs(identity: Identity) -> QuerySet[Deployment]:
    return visible_to(identity).filter(only_tasks=True).exclude(metadata__has_key=SHELL_OF)


def _get_job_or_array(identity: Identity, key: str) -> Deployment | Array:
    """Return what the beginning of an id or an `owner/name` means. Raise Refusal."""
    try:
        deployment = deployment_get(identity, key)
    except Refusal as no_deployment:
        if no_deployment.code != "not_found":
            raise
        try:
            return get_array(identity, key)
        except Refusal as no_array:
            raise (no_deployment if no_array.code == "not_found" else no_array) from None
    if not deployment.only_tasks or deployment.is_shell:
        detail = f"{deployment.name} is no job, so it has no metrics to compare"
        raise Refusal("not_a_job", detail, status=422, hint="name jobs or an array")
    return deployment


def _load_selection(rows: QuerySet[Deployment], arrays: list[Array]) -> SelectedRuns:
    rows = rows.select_related("owner").only(*COLUMNS_READ, "metadata", "series")
    jobs = list(rows.order_by("-created_at", "-pk")[: RUNS_MAX + 1])
    notes = [f"Only the newest {RUNS_MAX:,} runs are compared."] if len(jobs) > RUNS_MAX else []
    for array in arrays if not notes else ():
        if missing := array.total - sum(job.series == array.series for job in jobs):
            notes.append(f"{array.name} has no run for {missing:,} of its {array.total:,} tasks.")
    return SelectedRuns(jobs[:RUNS_MAX][::-1], arrays, notes)


def load_parameters(identity: Identity, jobs: Iterable[Deployment]) -> dict[str, dict[str, str]]:
    """Return the parameters of those jobs whose command and variables the identity may read, by their ids."""
    readable = [job.pk for job in jobs if may_read_values(identity, job)]
    rows = Deployment.objects.filter(pk__in=readable).order_by("created_at")
    parameters: dict[str, dict[str, str]] = {}
    for key, ensemble in rows.values_list("pk", "version__ensemble"):
        specs = ensemble.get("V1", {}).get("allocations") or {}
        parameters[key] = {
            f"{name}: {parameter}" if len(specs) > 1 else parameter: value
            for name, spec in specs.items()
            for parameter, value in list_parameters(
                Workload.from_params(spec.get("execution", {}).get("params"))
            ).items()
        }
    return parameters


def describe_namesakes(identity: Identity, deployments: Iterable[Deployment]) -> dict[str, str]:
    """Return the parameters in which each job differs from its namesakes, such as `LR=0.01`, by its id.

    It makes one query, and none if all names differ.
    """
    by_name = defaultdict[tuple[int, str], list[Deployment]](list)
    for job in deployments:
        if job.only_tasks:
            by_name[job.owner_id, job.name[:NAME_CHARS_SEEN]].append(job)
    groups = [jobs for jobs in by_name.values() if len(jobs) > 1]
    parameters = load_parameters(identity, (job for jobs in groups for job in jobs))
    labels: dict[str, str] = {}
    for jobs in groups:
        differences = keep_differences({job.pk: parameters[job.pk] for job in jobs if job.pk in parameters})
        labels |= {key: format_parameters(values)[:LABEL_MAX_CHARS] for key, values in differences.items()}
    return labels


def describe_namesake_rows(identity: Identity, rows: Iterable[DeploymentRow | ArrayLine]) -> dict[str, str]:
    """Return the same for the rows of a page."""
    return describe_namesakes(identity, (row.deployment for row in rows if isinstance(row, DeploymentRow)))
