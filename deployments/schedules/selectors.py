"""Reads schedules and their runs, and describes them for behaviors and pages."""

from collections import defaultdict
from collections.abc import Iterable, Sequence
from datetime import datetime
from typing import Final

from django.db.models import F, Q, QuerySet, Window
from django.db.models.functions import RowNumber

from capabilities.config.numbers import NUMBERS
from capabilities.models import Identity
from capabilities.people.naming import filter_by_owned_name, require_unique
from capabilities.people.services import describe_team_denial, list_team_ids
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal, not_found
from capabilities.services import can_see_all_deployments, get_scoped_deployment_id
from capabilities.statement_columns import build_reason_columns
from deployments.ensemble.model import IfMissed, IfRunning
from deployments.models import PAUSED, Deployment, Schedule, ScheduleRun
from deployments.rules import states
from deployments.rules.states import RunState
from deployments.schedules.messages import RunEntry, ScheduleEntry
from deployments.schedules.statements import RunWaitsForTurn
from deployments.selectors import describe_access_denial, visible_to
from node.pages.rules.states import derive_display_state
from node.periodic.hours import WeeklyHours
from node.periodic.rules import Recurrence

_RUN_READS = (
    "status",
    "outcome",
    "reason",
    "reason_code",
    "reason_fields",
    "queued_at",
    "running_at",
    "completed_at",
    "delete_wanted",
)

NEXT_SHOWN: Final = 5
RUNS_IN_A_LINE: Final = 5
ALL_RUNS: Final = 2 * NUMBERS.schedule_runs_kept + NUMBERS.schedule_waiting_max


def schedules_visible_to(identity: Identity) -> QuerySet[Schedule]:
    """Return the schedules of an identity and its teams, or all, and the hours of the deployments that it sees."""
    if get_scoped_deployment_id(identity):
        plain = Q(pk__in=())
    elif can_see_all_deployments(identity):
        plain = Q(service=None)
    else:
        plain = Q(service=None) & (Q(owner=identity) | Q(team__in=list_team_ids(identity)))
    with_hours = visible_to(identity).filter(pk__in=Schedule.objects.exclude(service=None).values("service"))
    return Schedule.objects.filter(plain | Q(service__in=with_hours)).select_related(
        "owner", "team__organisation"
    )


def list_schedules(identity: Identity) -> QuerySet[Schedule]:
    """Return those that lists show, without their long columns. Hours that will start nothing are left out."""
    over = Q(service__status__in=states.TERMINAL) & ~Q(service__in=Deployment.objects.filter(PAUSED))
    return schedules_visible_to(identity).exclude(over).defer("source", "ensemble", "one_off")


def get_schedule(identity: Identity, key: str, to: str) -> Schedule:
    """Return a schedule by id, name, `owner/name` or the id of its service; raise Refusal if `to` is not allowed."""
    rows = schedules_visible_to(identity)
    schedule = rows.filter(Q(pk=key) | Q(service=key)).first()
    if schedule is None:
        # Several deployments with hours may have one name. Those that have ended count last.
        named = filter_by_owned_name(rows, identity, key, what="schedules").order_by("created_at")
        active = named.filter(pk__in=list_schedules(identity).values("pk"))
        schedule = require_unique(active, key, what="schedules", spell=lambda row: row.pk) or named.last()
    if schedule is None:
        refusal = not_found("schedule", key[:80])
        refusal.hint = f"give its name, OWNER/NAME or its id; {DMS} schedules list lists them"
        raise refusal
    if reason := describe_schedule_denial(identity, schedule, to):
        hint = f"ask {schedule.owner}, or an admin of the organisation for another role in the team"
        text = f"{identity} may not invoke {to} on {schedule}: {reason}"
        raise Refusal("not_authorized", text, status=403, hint=hint, capability=to)
    return schedule


def describe_schedule_denial(identity: Identity, schedule: Schedule, path: str) -> str:
    """Return why an identity may not invoke `path` on a schedule that it sees; empty if it may."""
    if schedule.owner_id == identity.pk or can_see_all_deployments(identity):
        return ""
    if schedule.service is not None:
        return describe_access_denial(identity, schedule.service, path)
    return describe_team_denial(identity, schedule.team_id or 0, path)


def list_unfinished_runs(schedule: Schedule) -> QuerySet[Deployment]:
    """Return the deployments of a schedule that have not ended."""
    return Deployment.objects.filter(series=schedule.series, status__in=states.UNFINISHED)


def list_waiting_runs(schedule: Schedule) -> QuerySet[ScheduleRun]:
    """Return the runs that wait for their start, the oldest first."""
    return schedule.runs.filter(state=states.RunState.WAITING).order_by("pk")


def load_latest_runs(schedules: Iterable[Schedule], count: int) -> dict[str, list[ScheduleRun]]:
    """Return the newest runs of each schedule, the newest first, with the states of their deployments."""
    place = Window(RowNumber(), partition_by="schedule", order_by=F("pk").desc())
    rows = (
        ScheduleRun.objects.filter(schedule__in=[schedule.pk for schedule in schedules])
        .select_related("deployment")
        .only(
            "schedule",
            "due_at",
            "asked_by",
            "state",
            "reason",
            "reason_code",
            "reason_fields",
            *(f"deployment__{column}" for column in _RUN_READS),
        )
        .annotate(place=place)
        .filter(place__lte=count)
    )
    by_schedule = defaultdict[str, list[ScheduleRun]](list)
    for row in rows:
        by_schedule[row.schedule_id].append(row)
    return by_schedule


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
