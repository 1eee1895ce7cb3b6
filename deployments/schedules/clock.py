"""The sweep that finds what is due, and the step that a worker then takes for one schedule."""

from datetime import datetime, timedelta
from typing import Final

from django.db.models import Q

from capabilities.config.numbers import NUMBERS
from deployments.models import Schedule, ScheduleRun
from deployments.rules.states import RunState
from deployments.schedules.hours import enforce_running_hours
from deployments.schedules.rules import CORRECTION
from deployments.schedules.runs import record_due_runs, start_next_run
from node.wake import enqueue_on_commit

STEP_TASK: Final = "workers.tasks.orchestrate.schedule_step"


def wake_due_schedules(now: datetime) -> None:
    """Wake a worker for each schedule that has something to do, at the second if that is before the next sweep."""
    soon = now + timedelta(seconds=NUMBERS.schedule_look_s)
    due = Schedule.objects.filter(Q(next_at__lte=soon) | Q(reckoned_at__gt=now + CORRECTION), paused=False)
    waiting = ScheduleRun.objects.filter(state=RunState.WAITING).order_by().values_list("schedule", flat=True)
    delays = {(key, 0.0) for key in waiting.distinct()} | {
        (key, (at - now).total_seconds() if now < at <= soon else 0.0)
        for key, at in due.values_list("pk", "next_at")
    }
    for key, delay in sorted(delays):
        enqueue_on_commit(STEP_TASK, key, queue="orchestrator", after_s=delay)


def advance_schedule(key: str, now: datetime) -> None:
    """Do what is due for one schedule. It is safe at any time, and in several workers at once."""
    for service_id in Schedule.objects.filter(pk=key).values_list("service", flat=True):
        if service_id:
            enforce_running_hours(key, service_id, now)
        else:
            record_due_runs(key, now)
            start_next_run(key, now)
