"""Creates, changes, pauses and deletes schedules, and runs them by hand."""

from dataclasses import replace
from datetime import datetime

from django.db import transaction

from capabilities.config.numbers import NUMBERS
from capabilities.models import Identity, Team
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal, not_found
from capabilities.statement_columns import build_reason_columns
from deployments.ensemble.model import IfRunning, Timing
from deployments.models import Deployment, Schedule, ScheduleRun
from deployments.removal.services import delete_ended_deployments
from deployments.rules.sharing import Level
from deployments.rules.states import RunState
from deployments.schedules import rules
from deployments.schedules.checks import broadcast_schedule_change, resolve_refusal_notices
from deployments.schedules.messages import ScheduleTimes
from deployments.schedules.runs import (
    create_schedule_runs,
    lock_schedule,
    prune_schedule_runs,
    start_next_run,
)
from deployments.schedules.selectors import list_unfinished_runs, list_waiting_runs
from deployments.schedules.statements import RunSkippedByPause
from deployments.services.succession import list_same_name_deployments
from deployments.sharing.teams import set_deployment_team
from node.actors.idempotency import record_affected_work

# The columns that a new ensemble brings. The others belong to the clock, or to a pause.
REPLACED_COLUMNS = (
    *("team", "machines", "deadline_s", "queue_s", "agreed_limit", "agreed_price"),
    *("one_off", "source", "ensemble", "name_owners", "overrides"),
)


def merge_requested_timing(times: ScheduleTimes, before: Timing) -> Timing:
    """Return the times with what a request chooses."""
    return replace(
        before,
        schedule=times.when or before.schedule,
        time_zone=times.time_zone or before.time_zone,
        if_running=times.if_running or before.if_running,
        if_missed=times.if_missed or before.if_missed,
    )


def apply_schedule_timing(schedule: Schedule, timing: Timing, now: datetime) -> None:
    """Give a schedule its times, without storing it. If they stay the same, a run that is due stays due."""
    recurrence = rules.parse_valid_recurrence(timing)
    if (recurrence.text, recurrence.zone) != (schedule.when, schedule.time_zone):
        schedule.when, schedule.time_zone = recurrence.text, recurrence.zone
        schedule.next_at, schedule.reckoned_at = recurrence.compute_next_due(now), now
    schedule.if_running, schedule.if_missed = timing.if_running, timing.if_missed


def find_schedule_to_replace(owner: Identity, name: str, *, replaces: bool) -> Schedule | None:
    """Return the schedule that a new one of this name replaces; raise Refusal if there may be no such new one."""
    own = owner.schedules.filter(service=None)
    if existing := own.filter(name=name).first():
        if replaces:
            return existing
        hint = (
            f"choose another name, or replace it: {DMS} apply does, and {DMS} schedules change sets its times"
        )
        raise Refusal("schedule_exists", f"you have a schedule {name} already", status=409, hint=hint)
    if list_same_name_deployments(owner, name).exists():
        hint = "stop it, or choose another name: the runs of a schedule have its name"
        raise Refusal("name_taken", f"your deployment {name} has not ended", status=409, hint=hint)
    if own.count() >= NUMBERS.schedules_max_count:
        text = f"you have {NUMBERS.schedules_max_count} schedules, and nobody may have more"
        raise Refusal("too_many_schedules", text, status=409, hint=f"delete one: {DMS} schedules delete NAME")
    return None


@transaction.atomic
def save_schedule(draft: Schedule, now: datetime, *, replaces: bool) -> Schedule:
    """Store a checked draft: as a new schedule, or in the one of its name, which keeps its runs and its pause."""
    old = find_schedule_to_replace(draft.owner, draft.name, replaces=replaces)
    if old is None:  # two requests may ask for the same name, or for the last place
        Identity.objects.select_for_update(no_key=True).get(pk=draft.owner_id)
        old = find_schedule_to_replace(draft.owner, draft.name, replaces=replaces)
    schedule = draft if old is None else _lock_existing(old)
    if schedule.team_id != draft.team_id:
        _share_runs(schedule, draft.team)
    for column in REPLACED_COLUMNS:
        setattr(schedule, column, getattr(draft, column))
    apply_schedule_timing(schedule, draft.timing, now)
    schedule.save()
    broadcast_schedule_change(schedule)
    return schedule


def _share_runs(schedule: Schedule, team: Team | None) -> None:
    """Give the runs of a locked schedule its next team. A run that its owner has shared otherwise stays so."""
    broadcast_schedule_change(schedule)
    runs = Deployment.objects.filter(series=schedule.series, team=schedule.team)
    for run in runs.filter(team_level=Level.MANAGE) if schedule.team else runs:
        set_deployment_team(run, team, actor=schedule.owner, notify_members=False)


@transaction.atomic
def change_schedule_times(schedule: Schedule, times: ScheduleTimes, now: datetime) -> Schedule:
    """Give a schedule other times."""
    schedule = _lock_existing(
        _require_not_service_hours(schedule, "change `hours` in the deployment's file, and apply that")
    )
    apply_schedule_timing(schedule, merge_requested_timing(times, schedule.timing), now)
    schedule.save()
    broadcast_schedule_change(schedule)
    return schedule


@transaction.atomic
def set_schedule_paused(schedule: Schedule, now: datetime, *, paused: bool) -> Schedule:
    """Pause a schedule or let it go on. What runs keeps running, and the times of a pause get no runs."""
    schedule = _lock_existing(schedule)
    if schedule.paused != paused:
        schedule.paused, schedule.reckoned_at = paused, now
        schedule.next_at = (
            now
            if schedule.service_id
            else rules.parse_valid_recurrence(schedule.timing).compute_next_due(now)
        )
        schedule.save()
        if paused:
            list_waiting_runs(schedule).update(
                state=RunState.SKIPPED, **build_reason_columns(RunSkippedByPause())
            )
        broadcast_schedule_change(schedule)
    return schedule


def run_schedule_now(schedule: Schedule, by: Identity, now: datetime) -> ScheduleRun:
    """Add a run for this moment, also during a pause, and start it if it has its turn."""
    with transaction.atomic():
        schedule = _lock_existing(
            _require_not_service_hours(schedule, f"{DMS} start {schedule.name} runs it until its hours end")
        )
        waiting = list_waiting_runs(schedule).count()
        if schedule.if_running == IfRunning.SKIP:
            busy = waiting > 0 or list_unfinished_runs(schedule).exists()
        else:
            busy = schedule.if_running == IfRunning.QUEUE and waiting >= NUMBERS.schedule_waiting_max
        if busy:
            text = f"the last run of {schedule.name} has not ended"
            raise Refusal("still_runs", text, status=409, hint="wait for its end, or stop it")
        [run] = create_schedule_runs(schedule, [rules.DueRun(now, RunState.WAITING)], asked_by=str(by))
        record_affected_work(str(run.pk))
        broadcast_schedule_change(schedule)
    start_next_run(schedule.pk, now)
    prune_schedule_runs(schedule)
    return ScheduleRun.objects.filter(pk=run.pk).first() or run


@transaction.atomic
def delete_schedule(schedule: Schedule, by: Identity) -> list[str]:
    """Delete a schedule and its ended runs. Return the ids of the others, which go on as ordinary deployments."""
    schedule = _lock_existing(
        _require_not_service_hours(
            schedule, "take `hours` out of the deployment's file and apply that, or pause them"
        )
    )
    runs = Deployment.objects.filter(series=schedule.series, delete_wanted=False)
    delete_ended_deployments(list(runs.values_list("pk", flat=True)), actor=by.did)
    running = list(runs.values_list("pk", flat=True))
    runs.update(series="")
    resolve_refusal_notices(schedule)
    broadcast_schedule_change(schedule)
    schedule.delete()
    return running


def _lock_existing(schedule: Schedule) -> Schedule:
    existing = lock_schedule(schedule.pk)
    if existing is None:
        raise not_found("schedule", schedule.name)
    return existing


def _require_not_service_hours(schedule: Schedule, hint: str) -> Schedule:
    if schedule.service_id:
        text = f"these are the hours of the deployment {schedule.name}"
        raise Refusal("hours_of_a_service", text, status=409, hint=hint)
    return schedule
