"""Turns the due times of a schedule into runs, and starts these one at a time.

Each of the two steps is one transaction under the schedule's lock. So any worker may take either, at the same time as
another, or after one was killed.
"""

from dataclasses import replace
from datetime import datetime, timedelta
from typing import Final

from django.db import transaction
from django.db.models import Q

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from capabilities.rules.statements import PlainText
from capabilities.statement_columns import build_reason_columns
from deployments.addresses.rules import WAKING
from deployments.ensemble.model import IfRunning
from deployments.ensemble.parts import add_default_environment
from deployments.models import Deployment, Schedule, ScheduleRun
from deployments.removal.services import delete_ended_deployments
from deployments.results.retention import build_only_copy_filter
from deployments.rules import states
from deployments.rules.states import RunState
from deployments.schedules import checks, rules
from deployments.schedules.selectors import list_unfinished_runs, list_waiting_runs
from deployments.schedules.statements import RunSuperseded
from deployments.services.stop import request_deployment_stop
from deployments.sharing.teams import require_owner_permission
from deployments.statements.requests import ReplacedByNextRun
from deployments.submission.services import submit_deployment
from deployments.submission.submitted_file import SubmittedFile
from node.periodic.rules import Recurrence
from node.selectors import host_node

PRICE_RETRY_INTERVAL: Final = timedelta(minutes=1)


def lock_schedule(key: str) -> Schedule | None:
    """Return a schedule as it is now, locked until the transaction ends."""
    return Schedule.objects.select_for_update(no_key=True).filter(pk=key).first()


def record_due_runs(key: str, now: datetime) -> None:
    """Store a run for what is due by now, and move the schedule on to its next time."""
    with transaction.atomic():
        schedule = lock_schedule(key)
        if schedule is None or schedule.paused:
            return
        if schedule.next_at <= now:
            running, waiting = list_unfinished_runs(schedule).exists(), list_waiting_runs(schedule).count()
            due_runs = rules.compute_due_runs(
                schedule.timing, schedule.next_at, now, running=running, waiting=waiting
            )
            # After the clock was corrected, times come again that have had their run.
            recorded_times = set(schedule.runs.filter(asked_by="").values_list("due_at", flat=True))
            create_schedule_runs(schedule, [due for due in due_runs if due.at not in recorded_times])
            if any(due.state is RunState.SKIPPED for due in due_runs):
                checks.notify_of_hung_run(schedule, now)
        elif schedule.reckoned_at > now + rules.CORRECTION:
            # These times are still to come, and will get their runs then.
            schedule.runs.filter(due_at__gt=now).exclude(state=RunState.STARTED).delete()
        else:
            return
        schedule.next_at = Recurrence.parse(schedule.when, schedule.time_zone).compute_next_due(now)
        schedule.reckoned_at = now
        schedule.save(update_fields=["next_at", "reckoned_at"])
        checks.broadcast_schedule_change(schedule)
    prune_schedule_runs(schedule)


def create_schedule_runs(
    schedule: Schedule, due_runs: list[rules.DueRun], *, asked_by: str = ""
) -> list[ScheduleRun]:
    """Store runs of a locked schedule. With `replace`, one that is to start ends all before it."""
    if schedule.if_running == IfRunning.REPLACE and any(due.state is RunState.WAITING for due in due_runs):
        list_waiting_runs(schedule).update(state=RunState.SKIPPED, **build_reason_columns(RunSuperseded()))
        for old in list_unfinished_runs(schedule):
            request_deployment_stop(old, ReplacedByNextRun(), actor=schedule.owner.did)
    return ScheduleRun.objects.bulk_create(
        ScheduleRun(
            schedule=schedule,
            due_at=due.at,
            asked_by=asked_by,
            state=due.state,
            **build_reason_columns(due.reason),
        )
        for due in due_runs
    )


def start_next_run(key: str, now: datetime) -> None:
    """Make the oldest waiting run a deployment, or refuse it, unless the run before it has not ended."""
    schedule = Schedule.objects.filter(pk=key).first()
    run = None if schedule is None else _find_next_run(schedule)
    if schedule is None or run is None or now < (run.not_before or now) <= now + PRICE_RETRY_INTERVAL:
        return
    unchanged = ScheduleRun.objects.filter(pk=run.pk, state=RunState.WAITING)
    try:
        # The price may need other sites, for which no transaction should wait.
        require_owner_permission(
            schedule.owner, schedule.team, checks.RUN if schedule.one_off else checks.NEW
        )
        work = checks.build_run_submission(schedule)
        if reason := checks.check_run_price(schedule, host_node(), work):
            unchanged.update(not_before=now + PRICE_RETRY_INTERVAL, **build_reason_columns(PlainText(reason)))
        else:
            _submit(schedule, run, work, now)
    except Refusal as refusal:
        with transaction.atomic():
            if refusal.code == WAKING:
                unchanged.update(**build_reason_columns(PlainText(refusal.detail)))
            elif unchanged.update(
                state=RunState.REFUSED, **build_reason_columns(PlainText(refusal.detail_with_hint))
            ):
                checks.notify_of_refused_run(schedule, refusal)
    checks.broadcast_schedule_change(schedule)


def _find_next_run(schedule: Schedule) -> ScheduleRun | None:
    run = list_waiting_runs(schedule).first()
    return None if run is None or list_unfinished_runs(schedule).exists() else run


@transaction.atomic
def _submit(schedule: Schedule, run: ScheduleRun, work: checks.RunSubmission, now: datetime) -> None:
    if lock_schedule(schedule.pk) is None or _find_next_run(schedule) != run:
        return
    run.deployment = submit_deployment(
        owner=schedule.owner,
        node=host_node(),
        ensemble=_inject_due_time(work.given, run.due_at),
        now=now,
        deadline_s=schedule.deadline_s,
        name=schedule.name,
        note=f"the {run} of its schedule",
        queue=True,
        queue_s=schedule.queue_s,
        team=schedule.team,
        machines=work.machines,
        series=schedule.series,
    )
    run.state = RunState.STARTED
    run.set_reason(None)
    run.save()
    checks.resolve_refusal_notices(schedule)


def _inject_due_time(submitted: SubmittedFile, due_at: datetime) -> SubmittedFile:
    ensemble, values = submitted.parsed.require_ensemble(), {rules.DUE_AT: f"{due_at:%Y-%m-%dT%H:%M:%SZ}"}
    specs = {
        name: add_default_environment(spec, values) if spec.abilities.passes_environment else spec
        for name, spec in ensemble.allocations.items()
    }
    return replace(submitted, parsed=replace(submitted.parsed, ensemble=replace(ensemble, allocations=specs)))


def prune_schedule_runs(schedule: Schedule) -> int:
    """Delete the older runs of a schedule with their deployments; return their number.

    Those without a deployment are counted apart, so that many skipped runs push out no log. A run stays while it
    has the only copy of results.
    """
    finished = schedule.runs.exclude(state=RunState.WAITING).values_list("pk", flat=True)
    started = Q(state=RunState.STARTED)
    old = [key for kind in (started, ~started) for key in finished.filter(kind)[NUMBERS.schedule_runs_kept :]]
    if not old:
        return 0
    rows = schedule.runs.filter(pk__in=old).exclude(
        deployment__series=schedule.series, deployment__status__in=states.UNFINISHED
    )
    needed = Deployment.objects.filter(build_only_copy_filter(), series=schedule.series)
    rows = rows.exclude(deployment__in=list(needed.values_list("pk", flat=True)))
    deployments = Deployment.objects.filter(series=schedule.series, pk__in=rows.values("deployment"))
    delete_ended_deployments(list(deployments.values_list("pk", flat=True)), actor="")
    return rows.delete()[0]
