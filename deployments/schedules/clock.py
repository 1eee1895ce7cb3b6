"""Finds the schedules that are due and takes their next step, which may start or stop a service by its hours."""

from datetime import datetime, timedelta
from typing import Final

from django.db import transaction
from django.db.models import Q

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from capabilities.rules.statements import PlainText, Statement
from capabilities.statement_columns import build_reason_columns
from deployments.costs.services.prices import find_price_limit, sum_hourly_price
from deployments.engine.advance import lock_deployment
from deployments.engine.desired_state import start_ended_deployment
from deployments.models import Deployment, Schedule, ScheduleRun
from deployments.rules import states
from deployments.rules.states import RunState, UpdateState
from deployments.schedules import checks
from deployments.schedules.rules import CORRECTION
from deployments.schedules.runs import lock_schedule, prune_schedule_runs, record_due_runs, start_next_run
from deployments.schedules.statements import NameTakenByNewerDeployment
from deployments.services.pause_marks import set_off_hours
from deployments.services.stop import request_deployment_stop
from deployments.sharing.teams import require_start_permission
from deployments.statements.requests import OutsideHours
from node.periodic.hours import WeeklyHours
from node.wake import enqueue_on_commit

STEP_TASK: Final = "workers.tasks.orchestrate.schedule_step"

# A version that comes outside the hours runs for so long, so that its author sees whether it works.
TRIAL: Final = timedelta(minutes=1)
RETRY_INTERVAL: Final = timedelta(minutes=1)
AWAIT_A_PERSON: Final = (UpdateState.PAUSED, UpdateState.HALTED)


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


def enforce_running_hours(key: str, service_id: str, now: datetime) -> None:
    """Start or stop the service as its hours say now. Until their next edge, people's own starts and stops hold."""
    with transaction.atomic():
        service, schedule = lock_deployment(service_id), lock_schedule(key)
        if service is None or schedule is None or schedule.paused:
            return
        if now < schedule.next_at and schedule.reckoned_at <= now + CORRECTION:
            return
        if not schedule.agreed_limit:  # its version is new, and its author has just agreed to the price
            schedule.agreed_limit = str(find_price_limit(schedule.owner) or "none")
        period = WeeklyHours.parse(schedule.when, schedule.time_zone).list_periods(now)[0]
        if period.begin <= now:
            done, edge = _start_within_hours(schedule, service, period.begin, now), period.end
        else:
            done, edge = _stop_outside_hours(schedule, service, now), period.begin
        schedule.next_at, schedule.reckoned_at = edge if done else min(edge, now + RETRY_INTERVAL), now
        schedule.save(update_fields=["next_at", "reckoned_at", "agreed_limit"])
        checks.broadcast_schedule_change(schedule)
    prune_schedule_runs(schedule)


def _stop_outside_hours(schedule: Schedule, service: Deployment, now: datetime) -> bool:
    """Stop the service; return False if that has to wait for a new version."""
    if not service.sleeping and (service.stopping or service.status in states.TERMINAL):
        return True
    updating = service.update is not None and service.update.state not in AWAIT_A_PERSON
    if not (service.queued_at or service.sleeping) and (
        updating or service.running_at is None or now < service.running_at + TRIAL
    ):
        return False
    request_deployment_stop(service, OutsideHours(), actor=schedule.owner.did)
    set_off_hours(service, now)
    return True


def _start_within_hours(schedule: Schedule, service: Deployment, due_at: datetime, now: datetime) -> bool:
    """Start the service if its hours have stopped it; return False if that has to be tried again."""
    if service.off_hours_at and service.stopping and service.status not in states.TERMINAL:
        return False
    if not service.off_hours_at or service.status not in states.TERMINAL or service.delete_wanted:
        set_off_hours(service, None)
        return True
    later = schedule.owner.deployments.filter(
        name=service.name, site="", created_at__gt=service.completed_at or now
    )
    state = RunState.STARTED
    reason: Statement | None = None
    # A replacement that still names its predecessors has not taken over.
    if later.filter(delete_wanted=False, predecessors=[]).exists():
        state, reason = RunState.SKIPPED, NameTakenByNewerDeployment()
        request_deployment_stop(service, reason)
    else:
        try:
            _start(schedule, service, now)
        except Refusal as refusal:
            state, reason = RunState.REFUSED, PlainText(refusal.detail_with_hint)
            checks.notify_of_refused_run(schedule, refusal)
    ScheduleRun.objects.update_or_create(
        schedule=schedule,
        due_at=due_at,
        asked_by="",
        defaults={"state": state, **build_reason_columns(reason)},
    )
    if state is RunState.STARTED:
        set_off_hours(service, None)
    return state is not RunState.REFUSED


def _start(schedule: Schedule, service: Deployment, now: datetime) -> None:
    require_start_permission(service)
    price = sum_hourly_price(service)  # its allocations return to their nodes
    checks.require_agreed_price(schedule, price, agreed=price)
    start_ended_deployment(service.pk, actor=schedule.owner.did, name="its hours", now=now)
    checks.resolve_refusal_notices(schedule)
