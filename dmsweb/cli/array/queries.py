"""Reads arrays and their tasks from the site, and puts them into words."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from deployments.operations.array.rules.progress import format_task_counts
from dmsweb.cli.common.listing import format_age
from dmsweb.cli.common.output import Table, build_table
from dmsweb.cli.common.session import Session
from dmsweb.client import answers
from dmsweb.client.retry import retry_while_unreachable

LIST: Final = "/dms/node/deployment/list/arrays"
INFO: Final = "/dms/node/deployment/info/array"
PAGE: Final = 1_000


def fetch_array_info(session: Session, key: str, **filters: object) -> answers.ArrayInfoResponse:
    """Return an array with some of its tasks, also across a restart of the site."""
    return retry_while_unreachable(lambda: session.call(INFO, {"ID": key, **filters}))


def fetch_array_tasks(
    session: Session, key: str, states: Sequence[str] = (), first: int = 0
) -> Iterator[answers.TaskView]:
    """Yield the tasks in these states, or all, from the index `first` on."""
    while True:
        page = fetch_array_info(session, key, States=list(states), First=first, Limit=PAGE)["Tasks"]
        yield from page
        if len(page) < PAGE:
            return
        first = page[-1]["Index"] + 1


def format_array_progress(array: answers.ArrayView) -> str:
    """Return the numbers of an array's tasks in words."""
    ended = {"done": array["Done"], "failed": array["Failed"], "cancelled": array["Cancelled"]}
    return format_task_counts(array["Total"], running=array["Running"], waiting=array["Waiting"], **ended)


def build_arrays_table(arrays: Sequence[answers.ArrayView]) -> Table:
    """Return a line for each array."""
    rows = [
        [
            array["ID"][:8],
            array["Name"],
            array["State"],
            array["Owner"],
            format_array_progress(array),
            format_age(array["CreatedAt"]),
            array["Reason"],
        ]
        for array in arrays
    ]
    return build_table(("array", "name", "state", "owner", "tasks", "age", "note"), rows)


def build_tasks_table(tasks: Sequence[answers.TaskView]) -> Table:
    """Return a line for each task."""
    names = list(tasks[0].get("Values", ())) if tasks else []
    rows = [
        [
            *(str(task["Index"]), task["State"], str(task["Tries"]), task["Machine"]),
            *([task["Values"][name] for name in names] or [task["Line"]]),
            task["Reason"],
        ]
        for task in tasks
    ]
    return build_table(("index", "state", "tries", "machine", *(names or ["line"]), "note"), rows)
