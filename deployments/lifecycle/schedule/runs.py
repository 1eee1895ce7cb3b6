"""Turns the due times of a schedule into runs, and starts these one at a time.

Each of the two steps is one transaction under the schedule's lock. So any worker may take either, at the same time as
another, or after one was killed.
"""

from __future__ import annotations

from dataclasses import replace
from datetime import datetime, timedelta
from typing import Final

from django.db import transaction
from django.db.models import Q

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from deployments.access.open.rules import WAKING
from deployments.access.sharing.teams import demand_rights
from deployments.given import Given
from deployments.lifecycle.schedule import checks, rules
from deployments.lifecycle.schedule.selectors import running_of, waiting_of
from deployments.models import Deployment, Schedule, ScheduleRun
from deployments.removal import deployments_delete
from deployments.rules import states
from deployments.rules.states import RunState
from deployments.services.stop import stop_ask
from deployments.spec.ensemble.model import IfRunning
from deployments.spec.ensemble.parts import with_environment
from deployments.submit import deployment_submit
from node.periodic.rules import Recurrence
from node.selectors import host_node

PRICE_AGAIN: Final = timedelta(minutes=1)


def locked(key: str) -> Schedule | None:
    """Return a schedule as it is now, locked until the transaction ends."""
    return Schedule.objects.select_for_update(no_key=True).filter(pk=key).first()


def runs_note(key: str, now: datetime) -> None:
    """Store a run for what is due by now, and move the schedule on to its next time."""
    with transaction.atomic():
        schedule = locked(key)
        if schedule is None or schedule.paused:
            return
        if schedule.next_at <= now:
            running, waiting = running_of(schedule).exists(), waiting_of(schedule).count()
            found = rules.dues(schedule.timing, schedule.next_at, now, running=running, waiting=waiting)
            # After the clock was corrected, times come again that have had their run.
            had = set(schedule.runs.filter(asked_by="").values_list("due_at", flat=True))
            runs_add(schedule, [due for due in found if due.at not in had])
            if any(due.state is RunState.SKIPPED for due in found):
                checks.hung_tell(schedule, now)
        elif schedule.reckoned_at > now + rules.CORRECTION:
            # These times are still to come, and will get their runs then.
            schedule.runs.filter(due_at__gt=now).exclude(state=RunState.STARTED).delete()
        else:
            return
        schedule.next_at = Recurrence.parse(schedule.when, schedule.time_zone).compute_next_due(now)
        schedule.reckoned_at = now
        schedule.save(update_fields=["next_at", "reckoned_at"])
        checks.schedule_announce(schedule)
    runs_prune(schedule)


def runs_add(schedule: Schedule, dues: list[rules.Due], *, asked_by: str = "") -> list[ScheduleRun]:
    """Store runs of a locked schedule. With `replace`, one that is to start ends all before it."""
    if schedule.if_running == IfRunning.REPLACE and any(due.state is RunState.WAITING for due in dues):
        waiting_of(schedule).update(state=RunState.SKIPPED, reason="a later run has replaced it")
        for old in running_of(schedule):
            stop_ask(old, "the next run of its schedule replaces it", actor=schedule.owner.did)
    return ScheduleRun.objects.bulk_create(
        ScheduleRun(schedule=schedule, due_at=due.at, asked_by=asked_by, state=due.state, reason=due.reason)
        for due in dues
    )


def run_start(key: str, now: datetime) -> None:
    """Make the oldest waiting run a deployment, or refuse it, unless the run before it has not ended."""
    schedule = Schedule.objects.filter(pk=key).first()
    run = None if schedule is None else _next(schedule)
    if schedule is None or run is None or now < (run.not_before or now) <= now + PRICE_AGAIN:
        return
    unchanged = ScheduleRun.objects.filter(pk=run.pk, state=RunState.WAITING)
    try:
        # The price may need other sites, for which no transaction should wait.
        demand_rights(schedule.owner, schedule.team, checks.RUN if schedule.one_off else checks.NEW)
        work = checks.work_of(schedule)
        if why := checks.price_unknown(schedule, host_node(), work):
            unchanged.update(reason=why, not_before=now + PRICE_AGAIN)
        else:
            _submit(schedule, run, work, now)
    except Refusal as refusal:
        with transaction.atomic():
            if refusal.code == WAKING:
                unchanged.update(reason=refusal.detail)
            elif unchanged.update(state=RunState.REFUSED, reason=refusal.detail_with_hint):
                checks.refusal_tell(schedule, refusal)
    checks.schedule_announce(schedule)


def _next(schedule: Schedule) -> ScheduleRun | None:
    run = waiting_of(schedule).first()
    return None if run is None or running_of(schedule).exists() else run


@transaction.atomic
def _submit(schedule: Schedule, run: ScheduleRun, work: checks.Work, now: datetime) -> None:
    if locked(schedule.pk) is None or _next(schedule) != run:
        return
    run.deployment = deployment_submit(
        owner=schedule.owner,
        node=host_node(),
        ensemble=_with_time(work.given, run.due_at),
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
    run.state, run.reason = RunState.STARTED, ""
    run.save()
    checks.refusal_over(schedule)


def _with_time(given: Given, due_at: datetime) -> Given:
    ensemble, values = given.parsed.required(), {rules.DUE_AT: f"{due_at:%Y-%m-%dT%H:%M:%SZ}"}
    specs = {
        name: with_environment(spec, values) if spec.executor in ("docker", "process") else spec
        for name, spec in ensemble.allocations.items()
    }
    return replace(given, parsed=replace(given.parsed, ensemble=replace(ensemble, allocations=specs)))


def runs_prune(schedule: Schedule) -> int:
    """Delete the older runs of a schedule with their deployments; return their number.

    Those without a deployment are counted apart, so that many skipped runs push out no log.
    """
    over = schedule.runs.exclude(state=RunState.WAITING).values_list("pk", flat=True)
    started = Q(state=RunState.STARTED)
    old = [key for kind in (started, ~started) for key in over.filter(kind)[NUMBERS.schedule_runs_kept :]]
    if not old:
        return 0
    rows = schedule.runs.filter(pk__in=old).exclude(
        deployment__series=schedule.series, deployment__status__in=states.UNFINISHED
    )
    made = Deployment.objects.filter(series=schedule.series, pk__in=rows.values("deployment"))
    deployments_delete(list(made.values_list("pk", flat=True)), actor="")
    return rows.delete()[0]
