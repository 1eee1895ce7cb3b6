"""The entries of the schedule for given nodes, their rows for the admin, and a worker's part in both.

A worker that connects to the broker sends each of its periodic tasks once. It notes the runs in the rows.
"""

from __future__ import annotations

import functools
import threading
import time
from collections.abc import Collection, Iterable, Mapping
from contextlib import suppress
from datetime import datetime
from operator import attrgetter
from typing import Any, Final
from uuid import UUID

from celery import Celery, bootsteps, current_app
from celery.beat import ScheduleEntry
from celery.signals import task_postrun, task_prerun
from django.conf import settings
from django.db import Error as DatabaseFault
from django.db import transaction
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from node.models import PeriodicTask
from node.wake import enqueue_now, format_node_queue, parse_queue_node_id
from node.workers.delay import record_next_due
from workers.runtime.queues import consumed
from workers.runtime.schedule import EACH_NODE

KEY: Final = ("name", "queue")
# The header of a periodic message that says when beat has sent it.
SENT_HEADER: Final = "dms_sent"
# When this process last noted a run of a task, and with which error.
_noted: Final[dict[tuple[str, str], tuple[float, str]]] = {}
_unwritten: Final[dict[tuple[str, str], PeriodicTask]] = {}
_writing: Final = threading.Lock()


def entries_for(app: Celery, nodes: Collection[UUID]) -> dict[str, ScheduleEntry]:
    """Return the entries of `beat_schedule`; one that is for each node is there once for each of `nodes`."""
    found = {}
    for name, fields in app.conf.beat_schedule.items():
        options = {"queue": app.conf.task_default_queue} | fields.get("options", {})
        for queue in map(format_node_queue, nodes) if options["queue"] == EACH_NODE else [options["queue"]]:
            key = f"{name}@{queue}"
            found[key] = ScheduleEntry(**fields | {"options": options | {"queue": queue}}, name=key, app=app)
    return found


def queue_of(entry: ScheduleEntry) -> str:
    """Return the queue of an entry from `entries_for`."""
    return str((entry.options or {})["queue"])


def interval_of(entry: ScheduleEntry) -> float | None:
    """Return the seconds between two runs; None for an entry of a calendar."""
    return getattr(entry.schedule, "seconds", None)


def apart_s(place: int) -> float:
    """Return the delay of the task at this place in a list, which is less than a second.

    Tasks that all begin at once would each get a thread, with a connection to the database.
    """
    return place % 30 * 0.03


def _row(entry: ScheduleEntry, **run: object) -> PeriodicTask:
    queue = queue_of(entry)
    return PeriodicTask(
        name=str(entry.name).removesuffix(f"@{queue}"),
        task=str(entry.task),
        queue=queue,
        node_id=parse_queue_node_id(queue),
        interval_s=interval_of(entry),
        **run,
    )


def _write(rows: Iterable[PeriodicTask], *fields: str) -> None:
    rows = sorted(rows, key=attrgetter(*KEY))  # two writers in another order could deadlock
    PeriodicTask.objects.bulk_create(rows, update_conflicts=True, unique_fields=KEY, update_fields=fields)


def last_runs(entries: Mapping[str, ScheduleEntry]) -> dict[str, datetime]:
    """Return when each of these entries last ran, if it has."""
    rows = PeriodicTask.objects.values_list(*KEY, "last_run_at")
    return {key: at for name, queue, at in rows if at and (key := f"{name}@{queue}") in entries}


def rows_keep(entries: Iterable[ScheduleEntry]) -> None:
    """Make the rows show these entries and no others."""
    rows = {(row.name, row.queue): row for row in map(_row, entries)}
    with transaction.atomic():
        stored = PeriodicTask.objects.values_list("pk", *KEY)
        PeriodicTask.objects.filter(pk__in=[pk for pk, *key in stored if tuple(key) not in rows]).delete()
        _write(rows.values(), "task", "interval_s")


@functools.cache
def _on(queue: str) -> Mapping[str, ScheduleEntry]:
    """Return the entries of a queue by their task."""
    node = parse_queue_node_id(queue)
    entries = entries_for(current_app, [node] if node else []).values()
    return {str(entry.task): entry for entry in entries if queue_of(entry) == queue}


def sweeps_send(queues: Iterable[str]) -> None:
    """Send each periodic task of these queues once, except those of a calendar."""
    entries = [entry for queue in queues for entry in _on(queue).values() if interval_of(entry)]
    for place, entry in enumerate(entries):
        enqueue_now(str(entry.task), *entry.args or (), queue=queue_of(entry), after_s=apart_s(place))


class Sweeps(bootsteps.StartStopStep):
    """Sends the periodic tasks of the worker's queues whenever it has connected to the broker.

    What happened without the broker has woken nobody, such as the end of a container.
    """

    requires = ("celery.worker.consumer.tasks:Tasks",)

    def start(self, consumer: Any) -> None:
        sweeps_send(consumed(consumer.app))


@task_prerun.connect
def note_delay(task: Any, **_: Any) -> None:
    """Note until when the queue of a periodic task is in time: its most frequent task is sent again by then."""
    queue = (task.request.delivery_info or {}).get("routing_key") or ""
    if task.name in (entries := _on(queue)):
        sent_at = (task.request.headers or {}).get(SENT_HEADER) or time.time()
        if pause_s := min(filter(None, map(interval_of, entries.values())), default=0):
            record_next_due(settings.DMS_HOME.path("run"), queue.partition(".")[0], sent_at + pause_s)


@task_postrun.connect
def note_run(task: Any, retval: object = None, **_: Any) -> None:
    """Write the run of a periodic task into its row: at most every `periodic_noted_s`, unless its outcome changes."""
    queue = (task.request.delivery_info or {}).get("routing_key") or ""
    entry = _on(queue).get(task.name)
    if entry is None:
        return
    error = f"{type(retval).__name__}: {retval}"[:500] if isinstance(retval, BaseException) else ""
    before = _noted.get((task.name, queue))
    if before is None or before[1] != error or time.monotonic() - before[0] >= NUMBERS.periodic_noted_s:
        _noted[task.name, queue] = time.monotonic(), error
        _unwritten[task.name, queue] = _row(entry, last_run_at=timezone.now(), error=error)
    _runs_write()


def _runs_write() -> None:
    """Write all noted runs at once. While another thread does that, leave them to the end of the next periodic task.

    On a busy site, a writer for each task would fill the queue for SQLite's lock, and all real work would wait there.
    """
    if _unwritten and _writing.acquire(blocking=False):
        try:
            with suppress(DatabaseFault):  # the rows are only shown, and later runs write them
                _write([_unwritten.pop(key) for key in list(_unwritten)], "last_run_at", "error")
        finally:
            _writing.release()
