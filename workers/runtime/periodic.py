"""The entries of the schedule for given nodes, their rows for the admin, and a worker's part in both.

A worker that connects to the broker sends each of its periodic tasks once. It notes the runs in the rows.
"""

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
from workers.runtime.queues import list_consumed_queues
from workers.runtime.schedule import EACH_NODE, SUBJECTS

KEY: Final = ("name", "queue")
# The header of a periodic message that says when beat has sent it.
SENT_HEADER: Final = "dms_sent"
# The header that says after how many seconds beat sends the next one at the latest.
PAUSE_HEADER: Final = "dms_pause"
# The error of each task's last run in this process.
_last_errors: Final[dict[tuple[str, str], str]] = {}
_unwritten: Final[dict[tuple[str, str], PeriodicTask]] = {}
_writing: Final = threading.Lock()
_write_at = 0.0


def build_schedule_entries(app: Celery, nodes: Collection[UUID]) -> dict[str, ScheduleEntry]:
    """Return the entries of `beat_schedule`; one that is for each node is there once for each of `nodes`."""
    entries = {}
    for name, fields in app.conf.beat_schedule.items():
        options = {"queue": app.conf.task_default_queue} | fields.get("options", {})
        for queue in map(format_node_queue, nodes) if options["queue"] == EACH_NODE else [options["queue"]]:
            key = f"{name}@{queue}"
            entries[key] = ScheduleEntry(
                **fields | {"options": options | {"queue": queue}}, name=key, app=app
            )
    return entries


def get_entry_queue(entry: ScheduleEntry) -> str:
    """Return the queue of an entry from `build_schedule_entries`."""
    return str((entry.options or {})["queue"])


def get_entry_name(entry: ScheduleEntry) -> str:
    """Return the name that an entry from `build_schedule_entries` has in `beat_schedule`."""
    return str(entry.name).removesuffix(f"@{get_entry_queue(entry)}")


def get_entry_interval(entry: ScheduleEntry) -> float | None:
    """Return the seconds between two runs; None for an entry of a calendar."""
    return getattr(entry.schedule, "seconds", None)


def compute_rest_interval(entry: ScheduleEntry) -> float:
    """Return the seconds between two runs while the entry has no subject; 0 for an entry of a calendar."""
    factor = max(1, NUMBERS.sweep_rest_factor) if get_entry_name(entry) in SUBJECTS else 1
    return (get_entry_interval(entry) or 0.0) * factor


def compute_stagger_s(position: int) -> float:
    """Return the delay of the task at this place in a list, which is less than a second.

    Tasks that all begin at once would each get a thread, with a connection to the database.
    """
    return position % 30 * 0.03


def _build_row(entry: ScheduleEntry, **run: object) -> PeriodicTask:
    queue = get_entry_queue(entry)
    return PeriodicTask(
        name=get_entry_name(entry),
        task=str(entry.task),
        queue=queue,
        node_id=parse_queue_node_id(queue),
        interval_s=get_entry_interval(entry),
        **run,
    )


def _write(rows: Iterable[PeriodicTask], *fields: str) -> None:
    rows = sorted(rows, key=attrgetter(*KEY))  # two writers in another order could deadlock
    PeriodicTask.objects.bulk_create(rows, update_conflicts=True, unique_fields=KEY, update_fields=fields)


def load_last_runs(entries: Mapping[str, ScheduleEntry]) -> dict[str, datetime]:
    """Return when each of these entries last ran, if it has."""
    rows = PeriodicTask.objects.values_list(*KEY, "last_run_at")
    return {key: at for name, queue, at in rows if at and (key := f"{name}@{queue}") in entries}


def sync_periodic_rows(entries: Iterable[ScheduleEntry]) -> None:
    """Make the rows show these entries and no others."""
    rows = {(row.name, row.queue): row for row in map(_build_row, entries)}
    with transaction.atomic():
        stored = PeriodicTask.objects.values_list("pk", *KEY)
        PeriodicTask.objects.filter(pk__in=[pk for pk, *key in stored if tuple(key) not in rows]).delete()
        _write(rows.values(), "task", "interval_s")


@functools.cache
def _get_queue_entries(queue: str) -> Mapping[str, ScheduleEntry]:
    """Return the entries of a queue by their task."""
    node = parse_queue_node_id(queue)
    entries = build_schedule_entries(current_app, [node] if node else []).values()
    return {str(entry.task): entry for entry in entries if get_entry_queue(entry) == queue}


def send_periodic_tasks(queues: Iterable[str]) -> None:
    """Send each periodic task of these queues once, except those of a calendar."""
    entries = [
        entry for queue in queues for entry in _get_queue_entries(queue).values() if get_entry_interval(entry)
    ]
    for position, entry in enumerate(entries):
        enqueue_now(
            str(entry.task),
            *entry.args or (),
            queue=get_entry_queue(entry),
            after_s=compute_stagger_s(position),
        )


class Sweeps(bootsteps.StartStopStep):
    """Sends the periodic tasks of the worker's queues whenever it has connected to the broker.

    What happened without the broker has woken nobody, such as the end of a container.
    """

    requires = ("celery.worker.consumer.tasks:Tasks",)

    def start(self, consumer: Any) -> None:
        send_periodic_tasks(list_consumed_queues(consumer.app))


@task_prerun.connect
def record_queue_deadline(task: Any, **_: Any) -> None:
    """Note until when the queue of a periodic task is in time: beat sends it another one by then."""
    queue = (task.request.delivery_info or {}).get("routing_key") or ""
    if task.name in (entries := _get_queue_entries(queue)):
        headers = task.request.headers or {}
        sent_at = headers.get(SENT_HEADER) or time.time()
        pauses = [headers.get(PAUSE_HEADER), *map(compute_rest_interval, entries.values())]
        if pause_s := min(filter(None, pauses), default=0):
            record_next_due(settings.DMS_HOME.path("run"), queue.partition(".")[0], sent_at + pause_s)


@task_postrun.connect
def record_periodic_run(task: Any, retval: object = None, **_: Any) -> None:
    """Note the run of a periodic task. All are written every `periodic_noted_s`, and when an outcome changes."""
    global _write_at
    queue = (task.request.delivery_info or {}).get("routing_key") or ""
    entry = _get_queue_entries(queue).get(task.name)
    if entry is None:
        return
    error = f"{type(retval).__name__}: {retval}"[:500] if isinstance(retval, BaseException) else ""
    _unwritten[task.name, queue] = _build_row(entry, last_run_at=timezone.now(), error=error)
    if _last_errors.get((task.name, queue)) != error:
        _last_errors[task.name, queue], _write_at = error, 0.0
    if time.monotonic() >= _write_at:
        _flush_runs()


def _flush_runs() -> None:
    """Write all noted runs at once. While another thread does that, leave them to the end of the next periodic task.

    On a busy site, a writer for each task would fill the queue for SQLite's lock, and all real work would wait there.
    """
    global _write_at
    if _unwritten and _writing.acquire(blocking=False):
        _write_at = time.monotonic() + NUMBERS.periodic_noted_s
        try:
            with suppress(DatabaseFault):  # the rows are only shown, and later runs write them
                _write([_unwritten.pop(key) for key in list(_unwritten)], "last_run_at", "error")
        finally:
            _writing.release()
