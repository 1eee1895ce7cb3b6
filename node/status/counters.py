"""Prometheus counters. Each process writes its own into files of the home, so that any can answer with the sums."""

import itertools
import os
from functools import cache
from pathlib import Path
from typing import Final

from django.conf import settings
from prometheus_client import Counter, Histogram, values

from capabilities.rules.file_locks import lock_file_until_exit

SECONDS: Final = (0.005, 0.02, 0.1, 0.5, 2.0, 10.0, 60.0)
# The size with which the library creates its files.
FILE_BYTES: Final = 1 << 20


def reserve_metric_files() -> None:
    """Reserve the files in which this process counts. A fork does so before it counts."""
    _claim_file_number(os.getpid())


@cache
def _claim_file_number(pid: int) -> int:
    """Take over the files of a process that has ended, or make new ones, with their disk space. Return their number.

    Files named by pids would pile up with restarts, and processes in different containers can have the same pid. The
    library reserves no space and writes through mapped memory. If the disk is full by then, that kills the process.
    When there is no space now, the process counts in its own memory, and the site's sums leave it out.
    """
    folder: Path = settings.DMS_HOME.path("run", "metrics")
    try:
        folder.mkdir(mode=0o700, exist_ok=True)
        os.environ["PROMETHEUS_MULTIPROC_DIR"] = str(folder)
        number = next(
            number for number in itertools.count() if lock_file_until_exit(folder / f"{number}.lock")
        )
        for kind in ("counter", "histogram"):
            _preallocate_file(folder / f"{kind}_{number}.db")
    except OSError:
        return -pid
    return number


def _preallocate_file(path: Path) -> None:
    try:
        with path.open("ab") as file:
            os.posix_fallocate(file.fileno(), 0, FILE_BYTES)
    except OSError:
        path.unlink(missing_ok=True)
        raise


def _create_metric_value(*args: object, **kwargs: object) -> object:
    """Make the value of a metric. A fork decides anew where it counts, because its files may find no room."""
    return (_in_file if _claim_file_number(os.getpid()) >= 0 else values.MutexValue)(*args, **kwargs)


reserve_metric_files()
_in_file = values.MultiProcessValue(lambda: _claim_file_number(os.getpid()))  # type: ignore[no-untyped-call]
values.ValueClass = _create_metric_value

INVOCATIONS = Counter("dms_invocations", "Invocations of behaviors by outcome.", ["behavior", "outcome"])
INVOCATION_SECONDS = Histogram(
    "dms_invocation_seconds", "Duration of invocations.", ["behavior"], buckets=SECONDS
)
TASKS = Counter("dms_tasks", "Tasks of the workers by outcome.", ["task", "outcome"])
TASK_SECONDS = Histogram("dms_task_seconds", "Duration of tasks.", ["task"], buckets=SECONDS)
