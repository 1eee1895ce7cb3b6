"""Schedules and runs as behaviors and pages show them."""

from collections.abc import Sequence
from datetime import datetime
from typing import Final

from capabilities.config.numbers import NUMBERS
from capabilities.statement_columns import build_reason_columns
from deployments.ensemble.model import IfMissed, IfRunning
from deployments.models import Schedule, ScheduleRun
from deployments.rules.states import RunState
from deployments.schedules.messages import RunEntry, ScheduleEntry
from deployments.schedules.selectors import load_latest_runs
from deployments.schedules.statements import RunWaitsForTurn
from node.pages.rules.states import derive_display_state
from node.periodic.hours import WeeklyHours
from node.periodic.rules import Recurrence

NEXT_SHOWN: Final = 5
RUNS_IN_A_LINE: Final = 5
ALL_RUNS: Final = 2 * NUMBERS.schedule_runs_kept + NUMBERS.schedule_waiting_max


def serialize_schedules(
    schedules: Sequence[Schedule], now: datetime, *, runs: int = RUNS_IN_A_LINE
) -> list[ScheduleEntry]:
    """Return schedules with so many of their newest runs, in one query."""
    last = load_latest_runs(schedules, runs) if schedules else {}
    return [
        _serialize_schedule(schedule, [serialize_schedule_run(run) for run in last.get(schedule.pk, ())], now)
        for schedule in schedules
    ]


def _serialize_schedule(schedule: Schedule, runs: list[RunEntry], now: datetime) -> ScheduleEntry:
    if schedule.service_id:
        hours = WeeklyHours.parse(schedule.when, schedule.time_zone)
        description, times = (
            hours.words,
            [period.begin for period in hours.list_periods(now) if period.begin > now],
        )
    else:
        recurrence = Recurrence.parse(schedule.when, schedule.time_zone)
        description, times = (
            recurrence.words,
            [schedule.next_at, *recurrence.list_next_due(schedule.next_at, NEXT_SHOWN)],
        )
    return ScheduleEntry(
        id=schedule.pk,
        name=schedule.name,
        owner=str(schedule.owner),
        team=str(schedule.team or ""),
        service=schedule.service_id or "",
        when=schedule.when,
        time_zone=schedule.time_zone,
        words=description,
        if_running=IfRunning(schedule.if_running),
        if_missed=IfMissed(schedule.if_missed),
        paused=schedule.paused,
        next_times=[] if schedule.paused else times[:NEXT_SHOWN],
        runs=runs,
    )


def serialize_schedule_run(run: ScheduleRun) -> RunEntry:
    """Return a run, with the state and the reason of its deployment if it has one."""
    deployment = run.deployment
    if deployment is None or deployment.delete_wanted:
        reason = run.reason_statement or (RunWaitsForTurn() if run.state == RunState.WAITING else None)
        return RunEntry(
            due_at=run.due_at, state=run.state, asked_by=run.asked_by, **build_reason_columns(reason)
        )
    return RunEntry(
        due_at=run.due_at,
        state=derive_display_state(
            deployment.status, deployment.outcome, queued=deployment.queued_at is not None
        ).lower(),
        reason=deployment.reason,
        reason_code=deployment.reason_code,
        reason_fields=deployment.reason_fields,
        asked_by=run.asked_by,
        deployment=deployment.pk,
        took_s=(deployment.completed_at - deployment.running_at).total_seconds()
        if deployment.completed_at and deployment.running_at
        else None,
    )
