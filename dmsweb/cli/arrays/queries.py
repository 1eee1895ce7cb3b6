"""The tables of arrays and of their tasks."""

from collections.abc import Sequence
from typing import Final

from dmsweb.cli.common.output import Table, build_table, format_age
from dmsweb.client import answers
from dmsweb.client.arrays import format_array_progress

LIST: Final = "/dms/node/deployment/list/arrays"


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
