"""Creates, changes, pauses and deletes schedules, and runs them by hand."""

from __future__ import annotations

from dataclasses import replace
from datetime import datetime

from django.db import transaction

from capabilities.config.numbers import NUMBERS
from capabilities.models import Identity, Team
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal, not_found
from deployments.access.sharing.teams import team_set
from deployments.lifecycle.schedule import rules
from deployments.lifecycle.schedule.checks import refusal_over, schedule_announce
from deployments.lifecycle.schedule.messages import Times
from deployments.lifecycle.schedule.runs import locked, run_start, runs_add, runs_prune
from deployments.lifecycle.schedule.selectors import running_of, waiting_of
from deployments.models import Deployment, Schedule, ScheduleRun
from deployments.removal import deployments_delete
from deployments.rules.sharing import Level
from deployments.rules.states import RunState
from deployments.services.succession import namesakes
from deployments.spec.ensemble.model import IfRunning, Timing

# The columns that a new ensemble brings. The others belong to the clock, or to a pause.
SET = (
    *("team", "machines", "deadline_s", "queue_s", "agreed_limit", "agreed_price"),
    *("one_off", "source", "ensemble", "name_owners"),
)


def timing_asked(asked: Times, before: Timing) -> Timing:
    """Return the times with what a request chooses."""
    return replace(
        before,
        schedule=asked.when or before.schedule,
        time_zone=asked.time_zone or before.time_zone,
        if_running=asked.if_running or before.if_running,
        if_missed=asked.if_missed or before.if_missed,
    )


def times_put(schedule: Schedule, timing: Timing, now: datetime) -> None:
    """Give a schedule its times, without storing it. If they stay the same, a run that is due stays due."""
    recurrence = rules.recurrence_of(timing)
    if (recurrence.text, recurrence.zone) != (schedule.when, schedule.time_zone):
        schedule.when, schedule.time_zone = recurrence.text, recurrence.zone
        schedule.next_at, schedule.reckoned_at = recurrence.compute_next_due(now), now
    schedule.if_running, schedule.if_missed = timing.if_running, timing.if_missed


def own_called(owner: Identity, name: str, *, replaces: bool) -> Schedule | None:
    """Return the schedule that a new one of this name replaces; raise Refusal if there may be no such new one."""
    own = owner.schedules.filter(service=None)
    if found := own.filter(name=name).first():
        if replaces:
            return found
        hint = (
            f"choose another name, or replace it: {DMS} apply does, and {DMS} schedule change sets its times"
        )
        raise Refusal("schedule_exists", f"you have a schedule {name} already", status=409, hint=hint)
    if namesakes(owner, name).exists():
        hint = "stop it, or choose another name: the runs of a schedule have its name"
        raise Refusal("name_taken", f"your deployment {name} has not ended", status=409, hint=hint)
    if own.count() >= NUMBERS.schedules_max_count:
        text = f"you have {NUMBERS.schedules_max_count} schedules, and nobody may have more"
        raise Refusal("too_many_schedules", text, status=409, hint=f"delete one: {DMS} schedule delete NAME")
    return None


@transaction.atomic
def schedule_store(draft: Schedule, now: datetime, *, replaces: bool) -> Schedule:
    """Store a checked draft: as a new schedule, or in the one of its name, which keeps its runs and its pause."""
    old = own_called(draft.owner, draft.name, replaces=replaces)
    if old is None:  # two requests may ask for the same name, or for the last place
        Identity.objects.select_for_update(no_key=True).get(pk=draft.owner_id)
        old = own_called(draft.owner, draft.name, replaces=replaces)
    schedule = draft if old is None else _lock(old)
    if schedule.team_id != draft.team_id:
        _runs_share(schedule, draft.team)
    for column in SET:
        setattr(schedule, column, getattr(draft, column))
    times_put(schedule, draft.timing, now)
    schedule.save()
    schedule_announce(schedule)
    return schedule


def _runs_share(schedule: Schedule, team: Team | None) -> None:
    """Give the runs of a locked schedule its next team. A run that its owner has shared otherwise stays so."""
    schedule_announce(schedule)
    runs = Deployment.objects.filter(series=schedule.series, team=schedule.team)
    for run in runs.filter(team_level=Level.MANAGE) if schedule.team else runs:
        team_set(run, team, actor=schedule.owner, tell=False)


@transaction.atomic
def schedule_change(schedule: Schedule, asked: Times, now: datetime) -> Schedule:
    """Give a schedule other times."""
    schedule = _lock(_no_hours(schedule, "change `hours` in its ensemble, and apply that"))
    times_put(schedule, timing_asked(asked, schedule.timing), now)
    schedule.save()
    schedule_announce(schedule)
    return schedule


@transaction.atomic
def schedule_pause(schedule: Schedule, now: datetime, *, paused: bool) -> Schedule:
    """Pause a schedule or let it go on. What runs keeps running, and the times of a pause get no runs."""
    schedule = _lock(schedule)
    if schedule.paused != paused:
        schedule.paused, schedule.reckoned_at = paused, now
        schedule.next_at = (
            now if schedule.service_id else rules.recurrence_of(schedule.timing).compute_next_due(now)
        )
        schedule.save()
        if paused:
            waiting_of(schedule).update(state=RunState.SKIPPED, reason="the schedule was paused")
        schedule_announce(schedule)
    return schedule


def schedule_run(schedule: Schedule, by: Identity, now: datetime) -> ScheduleRun:
    """Add a run for this moment, also during a pause, and start it if it has its turn."""
    with transaction.atomic():
        schedule = _lock(_no_hours(schedule, f"{DMS} start {schedule.name} runs it until its hours end"))
        waiting = waiting_of(schedule).count()
        if schedule.if_running == IfRunning.SKIP:
            busy = waiting > 0 or running_of(schedule).exists()
        else:
            busy = schedule.if_running == IfRunning.QUEUE and waiting >= NUMBERS.schedule_waiting_max
        if busy:
            text = f"the last run of {schedule.name} has not ended"
            raise Refusal("still_runs", text, status=409, hint="wait for its end, or stop it")
        [run] = runs_add(schedule, [rules.Due(now, RunState.WAITING)], asked_by=str(by))
        schedule_announce(schedule)
    run_start(schedule.pk, now)
    runs_prune(schedule)
    return ScheduleRun.objects.filter(pk=run.pk).first() or run


@transaction.atomic
def schedule_delete(schedule: Schedule, by: Identity) -> list[str]:
    """Delete a schedule and its ended runs. Return the ids of the others, which go on as ordinary deployments."""
    schedule = _lock(_no_hours(schedule, "take `hours` out of its ensemble and apply that, or pause them"))
    made = Deployment.objects.filter(series=schedule.series, delete_wanted=False)
    deployments_delete(list(made.values_list("pk", flat=True)), actor=by.did)
    running = list(made.values_list("pk", flat=True))
    made.update(series="")
    refusal_over(schedule)
    schedule_announce(schedule)
    schedule.delete()
    return running


def _lock(schedule: Schedule) -> Schedule:
    found = locked(schedule.pk)
    if found is None:
        raise not_found("schedule", schedule.name)
    return found


def _no_hours(schedule: Schedule, hint: str) -> Schedule:
    if schedule.service_id:
        text = f"these are the hours of the deployment {schedule.name}"
        raise Refusal("hours_of_a_service", text, status=409, hint=hint)
    return schedule
