"""Reads arrays and their tasks from the site, and puts them into words."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from deployments.operations.array.rules.progress import format_task_counts
from dmsweb.cli.common import answers
from dmsweb.cli.common.listing import age
from dmsweb.cli.common.output import Table, table
from dmsweb.cli.common.patience import patiently
from dmsweb.cli.common.session import Session

LIST: Final = "/dms/node/deployment/list/arrays"
INFO: Final = "/dms/node/deployment/info/array"
PAGE: Final = 1_000


def info(session: Session, key: str, **asked: object) -> answers.ArrayInfoResponse:
    """Return an array with some of its tasks, also across a restart of the site."""
    return patiently(lambda: session.call(INFO, {"ID": key, **asked}))


def tasks_of(
    session: Session, key: str, states: Sequence[str] = (), first: int = 0
) -> Iterator[answers.TaskView]:
    """Yield the tasks in these states, or all, from the index `first` on."""
    while True:
        page = info(session, key, States=list(states), First=first, Limit=PAGE)["Tasks"]
        yield from page
        if len(page) < PAGE:
            return
        first = page[-1]["Index"] + 1


def progress_of(array: answers.ArrayView) -> str:
    """Return the numbers of an array's tasks in words."""
    ended = {"done": array["Done"], "failed": array["Failed"], "cancelled": array["Cancelled"]}
    return format_task_counts(array["Total"], running=array["Running"], waiting=array["Waiting"], **ended)


def arrays_table(arrays: Sequence[answers.ArrayView]) -> Table:
    """Return a line for each array."""
    rows = [
        [
            one["ID"][:8],
            one["Name"],
            one["State"],
            one["Owner"],
            progress_of(one),
            age(one["CreatedAt"]),
            one["Reason"],
        ]
        for one in arrays
    ]
    return table(("array", "name", "state", "owner", "tasks", "age", "note"), rows)


def tasks_table(tasks: Sequence[answers.TaskView]) -> Table:
    """Return a line for each task."""
    names = list(tasks[0].get("Values", ())) if tasks else []
    rows = [
        [
            *(str(one["Index"]), one["State"], str(one["Tries"]), one["Machine"]),
            *([one["Values"][name] for name in names] or [one["Line"]]),
            one["Reason"],
        ]
        for one in tasks
    ]
    return table(("index", "state", "tries", "machine", *(names or ["line"]), "note"), rows)
