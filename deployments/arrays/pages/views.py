"""The page of an array, with its table of tasks, its downloads and its buttons."""

import io
import shlex
import tarfile
import tempfile
import threading
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from functools import partial
from itertools import batched
from typing import IO, Final

from django.conf import settings
from django.contrib import messages
from django.contrib.auth.decorators import login_required
from django.core.exceptions import PermissionDenied
from django.core.paginator import Page
from django.db.models import Q
from django.http import Http404, HttpRequest, HttpResponse, HttpResponseBase
from django.shortcuts import get_object_or_404, redirect, render
from django.urls import path, register_converter
from django.urls.converters import StringConverter
from django.utils import timezone
from django.utils.http import content_disposition_header
from django.utils.text import slugify
from django.views.decorators.http import require_POST, require_safe

from capabilities.caller import get_caller_identity
from capabilities.models import Identity
from capabilities.paging import KeyPaginator
from capabilities.rules.refusal import Refusal
from deployments.arrays.pages.lines import ArrayLine, list_array_lines
from deployments.arrays.rules.grid import ParameterGrid
from deployments.arrays.rules.tasks import format_indices
from deployments.arrays.selectors import arrays_visible_to, describe_array_access_denial, get_array
from deployments.arrays.services import mark_array_watched
from deployments.chains.selectors import find_current_predecessor
from deployments.chains.views import load_pipeline
from deployments.chains.visibility import reveal_predecessors
from deployments.chains.waits import build_never_met_refusal, unmount_results
from deployments.costs.views.prices import invoke_with_answers
from deployments.ensemble.document import deserialize_ensemble, serialize_ensemble
from deployments.ensemble.model import Ensemble
from deployments.formats.archives import (
    BUFFER_BYTES,
    END,
    coalesce_chunks,
    round_up_to_blocks,
)
from deployments.lending.transfer_rate import GuestRateLimit
from deployments.logs.responses import DOWNLOADS, LOGS, ThreadedChunkStream
from deployments.logs.rules.query import LogQuery
from deployments.models import Allocation, Array, ArrayTask, Deployment
from deployments.pages.form.sections import ARRAY_NEW
from deployments.results.download import call_when_sent, record_fetched_versions
from deployments.results.retention import describe_unfetched_results
from deployments.rules.consent import CONSENT_NEEDED
from deployments.rules.references import NameOwners
from deployments.rules.states import TaskState
from deployments.selectors import READ_RESULTS
from deployments.sharing.checks import CheckedStream, find_capability_refusal, may_read_array_values
from deployments.submission.services import resolve_name_owners
from deployments.uploads.services import get_results_source
from deployments.worker_interfaces import WORKER_INTERFACES
from node.actors.invocation import can_invoke
from node.pages.requests import flash_refusals, invoke_as_user, require_page_capabilities
from node.pages.rules.formats import format_count
from node.pages.rules.spreadsheets import write_csv
from node.pages.storage_lists import PAGE_ROWS, SEARCH_MAX
from node.peers.selectors.names import SiteNames
from node.profile.rules.money import ABOVE_LIMIT

INFO: Final = "/dms/node/deployment/info/array"
CANCEL: Final = "/dms/node/deployment/array/cancel"
RETRY: Final = "/dms/node/deployment/array/retry"
DELETE: Final = "/dms/node/deployment/array/delete"
PATHS: Final = {"cancel": CANCEL, "retry": RETRY, "delete": DELETE, "logs": LOGS, "results": READ_RESULTS}

# People see one state for a task that waits in its array and for one that waits in the queue.
WAITING: Final = (TaskState.WAITING, TaskState.QUEUED)
INDEX_DIGITS: Final = 9
EXPORT_BATCH_SIZE: Final = 500

ENDED: Final = (TaskState.DONE, TaskState.FAILED)
BATCH: Final = 200


class KeyConverter(StringConverter):
    """Matches only an id, so that a person who is called `arrays` keeps the addresses of their deployments."""

    regex = "[0-9a-f]{32}"


register_converter(KeyConverter, "array")


@require_safe
@login_required
def array_page(request: HttpRequest, array: str) -> HttpResponse:
    """Show the progress of an array, and a page of its tasks."""
    require_page_capabilities(request, INFO)
    identity = get_caller_identity(request)
    lines = list_array_lines(arrays_visible_to(identity).filter(pk=array).defer(None).select_related("team"))
    if not lines:
        raise Http404("no such array")
    line, array_row = lines[0], lines[0].array
    if request.headers.get("X-Live") != "hidden":  # a tab in the background fetches its changes, too
        mark_array_watched(array_row, identity, timezone.now())
    reveal_predecessors(identity, [array_row])
    specs = deserialize_ensemble(array_row.ensemble).allocations.values()
    shows_values = may_read_array_values(identity, array_row)
    context = {
        "it": array_row,
        "line": line,
        "shows_values": shows_values,
        "tasks": load_task_page(line, request.GET.dict(), searches_lines=shows_values),
        "may": {
            key: can_invoke(identity, behavior_path)
            and not describe_array_access_denial(identity, array_row, behavior_path)
            for key, behavior_path in PATHS.items()
        },
        "has_results": any(spec.results for spec in specs),
        "unfetched_results": array_row.ended
        and describe_unfetched_results(Deployment.objects.filter(series=array_row.series)),
        "workloads": [(spec, shlex.join((*spec.workload.entrypoint, *spec.workload.cmd))) for spec in specs],
        "pipeline": load_pipeline(identity, array_row.pk),
        "may_rerun": array_row.owner_id == identity.pk and can_invoke(identity, ARRAY_NEW),
        "again": array_row.failed + array_row.cancelled if array_row.ended or not array_row.stopping else 0,
    }
    return render(request, "arrays/page.html", context)


def _get_array_or_404(request: HttpRequest, key: str) -> Array:
    return get_object_or_404(arrays_visible_to(get_caller_identity(request)), pk=key)


@require_safe
@login_required
def array_results(request: HttpRequest, array: str) -> HttpResponseBase:
    """Download the logs and results of the tasks."""
    require_page_capabilities(request, LOGS, READ_RESULTS)
    with flash_refusals(request):
        return build_array_archive_response(_get_array_or_404(request, array), get_caller_identity(request))
    return redirect("array", array)


@require_POST
@login_required
def array_cancel(request: HttpRequest, array: str) -> HttpResponse:
    """Cancel the tasks that wait, and stop those that run."""
    array_row = _get_array_or_404(request, array)
    with flash_refusals(request):
        invoke_as_user(request, CANCEL, {"ID": array_row.pk})
        messages.info(request, f"{array_row.name} is stopping.")
    return redirect("array", array)


@require_POST
@login_required
def array_retry(request: HttpRequest, array: str) -> HttpResponse:
    """Run the failed and cancelled tasks again, or ask first because of their price."""
    array_row = _get_array_or_404(request, array)
    try:
        retried_count = invoke_with_answers(request, RETRY, {"ID": array_row.pk})["Again"]
    except Refusal as refusal:
        if refusal.code == ABOVE_LIMIT and array_row.owner_id == get_caller_identity(request).pk:
            return render(request, "arrays/price.html", {"it": array_row, "question": refusal.detail})
        messages.error(request, refusal.detail_with_hint)
    else:
        messages.info(request, f"{array_row.name} runs {format_count(retried_count, 'task')} again.")
    return redirect("array", array)


@require_POST
@login_required
def array_rerun(request: HttpRequest, array: str) -> HttpResponse:
    """Submit all tasks as a new array, or ask first because of their price or their sites."""
    array_row = _get_array_or_404(request, array)
    require_page_capabilities(request, ARRAY_NEW)
    if array_row.owner_id != get_caller_identity(request).pk:
        # Somebody else's command would get the caller's secrets, volumes and allowances.
        raise PermissionDenied(f"Only {array_row.owner} can run {array_row.name} again.")
    if not array_row.ended:
        messages.warning(request, f"{array_row.name} has not ended. Wait for its end, or cancel it first.")
        return redirect("array", array)
    try:
        new_id = invoke_with_answers(request, ARRAY_NEW, build_rerun_request(array_row))["Array"]["ID"]
    except Refusal as refusal:
        if refusal.code in (ABOVE_LIMIT, CONSENT_NEEDED):
            context = {"it": array_row, "question": refusal.detail, "consent": refusal.members.get("consent")}
            return render(request, "arrays/price.html", context)
        messages.error(request, refusal.detail_with_hint)
        return redirect("array", array)
    messages.info(request, f"{array_row.name} runs again. The earlier run keeps its results.")
    return redirect("array", new_id)


@require_POST
@login_required
def array_delete(request: HttpRequest, array: str) -> HttpResponse:
    """Delete an ended array."""
    array_row = _get_array_or_404(request, array)
    with flash_refusals(request):
        invoke_as_user(request, DELETE, {"ID": array_row.pk})
        messages.info(request, f"{array_row.name} is deleted.")
        return redirect("deployments")
    return redirect("array", array)


ROUTES: Final = (
    path("arrays/<array:array>/", array_page, name="array"),
    path("arrays/<array:array>/results/", array_results, name="array-results"),
    path("arrays/<array:array>/cancel/", array_cancel, name="array-cancel"),
    path("arrays/<array:array>/retry/", array_retry, name="array-retry"),
    path("arrays/<array:array>/rerun/", array_rerun, name="array-rerun"),
    path("arrays/<array:array>/delete/", array_delete, name="array-delete"),
)


def build_rerun_request(array: Array) -> dict[str, object]:
    """Return the request with which its owner repeats the array. Raise Refusal if it would be different work."""
    ensemble = deserialize_ensemble(array.ensemble)
    _require_same_name_owners(array, ensemble)
    after = []
    for wait in array.waits.all():
        if find_current_predecessor(array, wait):
            name = f"{wait.after_owner.did}/{wait.name}" if wait.after_owner else wait.after
            after.append({"Name": name, "AnyEnd": wait.any_end, "Results": wait.path})
            ensemble = unmount_results(ensemble, [wait])
        # As in a retry, the results of a deleted predecessor stay mounted. An array that still waited has none.
        elif not wait.met or (wait.path and array.awaits):
            raise build_never_met_refusal(f"{wait.name} is deleted", "run that again first")
    return {
        "Ensemble": serialize_ensemble(ensemble),
        "Name": array.name,
        "After": after,
        "Retries": array.retries,
        "RetryPauseSeconds": array.retry_pause_s,
        "DeadlineSeconds": array.deadline_s,
        "Team": str(array.team or ""),
        "Machines": array.machines,
        **_build_task_fields(array),
    }


def _build_task_fields(array: Array) -> dict[str, object]:
    lines = dict(array.tasks.order_by("index").values_list("index", "line"))
    limit = f"%{array.at_once}" if array.at_once else ""
    if not array.grid and any(lines.values()):
        # Blank lines get no task, so the others keep their numbers.
        return {"Indices": limit, "Lines": [lines.get(number, "") for number in range(1, max(lines) + 1)]}
    return {"Indices": format_indices(list(lines)) + limit, "Grid": ParameterGrid(array.grid).format_axes()}


def _require_same_name_owners(array: Array, ensemble: Ensemble) -> None:
    """A new array looks its names up anew, and must not silently get somebody else's. Datasets are pinned."""
    stored, current = NameOwners.parse(array.name_owners), resolve_name_owners(array.owner, ensemble)
    for kind, before, now in (
        ("secret", stored.secrets, current.secrets),
        ("disk image", stored.disk_images, current.disk_images),
    ):
        for name, owner in now.items():
            if before.get(name, owner) != owner:
                detail = f"the {kind} {name} has another owner than the one that {array.name} used"
                raise Refusal("conflict", detail, status=409, hint="submit a new array to use this one")


@dataclass(frozen=True, slots=True)
class TaskAllocation:
    """An allocation of a task's last try. `site` is empty on this site."""

    machine: str
    site: str
    started_at: datetime | None
    ended_at: datetime | None


@dataclass(frozen=True, slots=True)
class TaskRow:
    """A task, with the allocations of its last try."""

    task: ArrayTask
    places: list[TaskAllocation]
    # Those of its grid, by name.
    combination: Mapping[str, str]

    @property
    def machines(self) -> list[tuple[str, str]]:
        """Each of its machines with its site, once."""
        return list(dict.fromkeys((allocation.machine, allocation.site) for allocation in self.places))

    @property
    def started_at(self) -> datetime | None:
        """When its last try began to run."""
        return min(
            (allocation.started_at for allocation in self.places if allocation.started_at), default=None
        )

    @property
    def ended_at(self) -> datetime | None:
        """When its last try has ended; None while a part of it runs."""
        ends = [allocation.ended_at for allocation in self.places if allocation.ended_at]
        return max(ends) if ends and len(ends) == len(self.places) else None


@dataclass(frozen=True, slots=True)
class TaskPage:
    """The tasks that the filters let through."""

    rows: list[TaskRow]
    page: Page[ArrayTask]
    state: str
    search: str


def load_task_page(line: ArrayLine, query: Mapping[str, str], *, searches_lines: bool) -> TaskPage:
    """Return the page that the parameters in `query` describe: state, q (an index, or a part of a line), page."""
    state = query.get("state", "") if query.get("state") in set(TaskState) - {TaskState.QUEUED} else ""
    # PostgreSQL refuses a text with a null character.
    search = query.get("q", "").replace("\x00", "").strip()[:SEARCH_MAX]
    rows = line.array.tasks.order_by("index")
    if state:
        rows = rows.filter(state__in=WAITING if state == TaskState.WAITING else [state])
    if search:
        is_index = search.isascii() and search.isdecimal() and len(search) <= INDEX_DIGITS
        by_index = Q(index__in=[int(search)] if is_index else [])
        rows = rows.filter(by_index | Q(line__icontains=search) if searches_lines else by_index)
    pages = KeyPaginator(rows, PAGE_ROWS)
    if not search:
        pages.count = line.counts.get(state, 0) if state else line.array.total
    page = pages.get_page(query.get("page", "1"))
    return TaskPage(_build_task_rows(line.array, list(page)), page, state, search)


def iter_task_csv_rows(array: Array) -> Iterator[dict[str, object]]:
    """Yield a row for every task, also for those that have not run."""
    first = 0
    while tasks := list(array.tasks.filter(index__gte=first).order_by("index")[:EXPORT_BATCH_SIZE]):
        yield from map(_build_csv_row, _build_task_rows(array, tasks))
        first = tasks[-1].index + 1


def _build_csv_row(row: TaskRow) -> dict[str, object]:
    task, start, end = row.task, row.started_at, row.ended_at
    outcome = {
        "state": TaskState.WAITING.value if task.state in WAITING else task.state,
        # A task that runs again still has the figures of its previous try.
        "duration_s": f"{(end - start).total_seconds():.3f}" if task.ended_at and start and end else None,
        "exit_code": task.exit_code if task.ended_at else None,
        "tries": task.tries,
    }
    values = {
        f"grid.{name}" if name in ("index", *outcome) else name: value
        for name, value in row.combination.items()
    }
    if task.line and not values:
        values = {"line": task.line}
    return {"index": task.index, **values, **outcome}


def _build_task_rows(array: Array, tasks: Sequence[ArrayTask]) -> list[TaskRow]:
    places = _load_task_allocations([task.deployment_id for task in tasks if task.deployment_id])
    grid = ParameterGrid(array.grid)
    return [TaskRow(task, places[task.deployment_id], grid.get_combination(task.index)) for task in tasks]


def _load_task_allocations(deployments: list[str]) -> defaultdict[str | None, list[TaskAllocation]]:
    by_deployment, names = defaultdict[str | None, list[TaskAllocation]](list), SiteNames()
    rows = Allocation.objects.filter(deployment__in=deployments, current=True).order_by()
    columns = ("deployment", "node__name", "node__site", "started_at", "ended_at")
    for deployment, machine, site, started_at, ended_at in rows.values_list(*columns):
        by_deployment[deployment].append(TaskAllocation(machine, names.name(site), started_at, ended_at))
    return by_deployment


def build_array_archive_response(array: Array, identity: Identity) -> HttpResponseBase:
    """Return the table of all tasks, and the output of those that are done or have failed. Raise Refusal."""
    check = partial(_find_access_refusal, key=array.pk)
    if refusal := check(identity):
        raise refusal
    disconnected, sent_versions = threading.Event(), list[int]()
    content = coalesce_chunks(_iter_archive_entries(array, disconnected.is_set, sent_versions))
    chunks = ThreadedChunkStream(
        GuestRateLimit.for_site_files(identity).throttle(content),
        disconnected,
        DOWNLOADS.acquire((identity.pk,)),
    )
    response = CheckedStream(chunks, check=check, content_type="application/x-tar")
    name = f"{slugify(array.name) or 'array'}.tar"
    response.headers["Content-Disposition"] = content_disposition_header(True, name) or ""
    response.headers["X-Content-Type-Options"] = "nosniff"
    return call_when_sent(response, partial(record_fetched_versions, sent_versions, identity))


def _find_access_refusal(identity: Identity, key: str) -> Refusal | None:
    """Return why the identity may not read the logs and the files of the tasks, or None."""
    for capability in (LOGS, READ_RESULTS):
        try:
            get_array(identity, key, to=capability)
        except Refusal as refusal:
            return refusal
        if capability_refusal := find_capability_refusal(identity, capability):
            return capability_refusal
    return None


def _iter_archive_entries(
    array: Array, stopped: Callable[[], bool], sent_versions: list[int]
) -> Iterator[bytes]:
    yield from _iter_task_table_entry(array)
    ended = array.tasks.filter(state__in=ENDED).exclude(deployment=None).order_by("index")
    several = len(deserialize_ensemble(array.ensemble).allocations) > 1
    tries = list(ended.values_list("index", "deployment"))
    for batch in batched(tries, BATCH, strict=False):
        indices = {key: index for index, key in batch}
        rows = Allocation.objects.filter(deployment__in=indices, current=True).exclude(attempt=0)
        for row in sorted(
            rows.select_related("node", "deployment"), key=lambda row: indices[row.deployment_id]
        ):
            folder = f"{indices[row.deployment_id]}{f'/{row.name}' if several else ''}"
            for stream in ("stdout", "stderr"):
                yield from _iter_log_entry(row, stream, f"{folder}/{stream}.log", stopped)
            yield from _iter_result_entries(row, f"{folder}/results".encode(), sent_versions)
    yield END


def _iter_log_entry(
    allocation: Allocation, stream: str, name: str, stopped: Callable[[], bool]
) -> Iterator[bytes]:
    """Yield the entry of a log. Its header needs the size first, so a long log waits on the disk."""
    assert WORKER_INTERFACES.logs is not None
    with tempfile.SpooledTemporaryFile(BUFFER_BYTES, dir=str(settings.DMS_HOME.path("work"))) as spool:
        try:
            for chunk in WORKER_INTERFACES.logs.read(allocation.pk, LogQuery(stream=stream), stopped=stopped):
                spool.write(chunk)
        except Refusal as refusal:
            spool.write(f"dms: {refusal.detail}\n".encode())
        yield from _iter_file_entry(name, spool, allocation.ended_at or allocation.created_at)


def _iter_task_table_entry(array: Array) -> Iterator[bytes]:
    with (
        tempfile.TemporaryFile(dir=str(settings.DMS_HOME.path("work"))) as spool,
        io.TextIOWrapper(spool, encoding="utf-8", newline="") as text,
    ):
        write_csv(text, iter_task_csv_rows(array))
        text.flush()
        yield from _iter_file_entry("tasks.csv", spool, array.ended_at or timezone.now())


def _iter_file_entry(name: str, spool: IO[bytes], modified_at: datetime) -> Iterator[bytes]:
    """Yield the entry of a file that has just been written."""
    entry = tarfile.TarInfo(name)
    entry.size, entry.mtime = spool.tell(), int(modified_at.timestamp())
    yield entry.tobuf(tarfile.PAX_FORMAT)
    spool.seek(0)
    yield from iter(partial(spool.read, BUFFER_BYTES), b"")
    yield bytes(round_up_to_blocks(entry.size) - entry.size)


def _iter_result_entries(allocation: Allocation, folder: bytes, sent_versions: list[int]) -> Iterator[bytes]:
    if allocation.parsed_spec.results and (reader := get_results_source().open(allocation)):
        yield from reader.pack_entries(b"", folder)
        sent_versions.append(reader.version.pk)
