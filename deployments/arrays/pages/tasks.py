"""The tasks of an array: one page in a constant number of queries, or all of them for a spreadsheet."""

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Final

from django.core.paginator import Page
from django.db.models import Q

from capabilities.paging import KeyPaginator
from deployments.arrays.pages.lines import ArrayLine
from deployments.arrays.rules.grid import ParameterGrid
from deployments.models import Allocation, Array, ArrayTask
from deployments.rules.states import TaskState
from node.pages.storage_lists import PAGE_ROWS, SEARCH_MAX
from node.peers.selectors.names import SiteNames

# People see one state for a task that waits in its array and for one that waits in the queue.
WAITING: Final = (TaskState.WAITING, TaskState.QUEUED)
INDEX_DIGITS: Final = 9
EXPORT_BATCH_SIZE: Final = 500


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
