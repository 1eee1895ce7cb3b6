"""Stores the reports of a node, all in one transaction."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Final, TypeVar

from django.db import transaction
from django.db.models import Case, F, Value, When
from django.utils import timezone

from deployments.billing.cost.services.meter import meter_end, meter_start
from deployments.lifecycle.allocation.rules.assignments import (
    Ended,
    Ending,
    Prepared,
    Progress,
    Receipt,
    Report,
    Started,
)
from deployments.lifecycle.allocation.rules.health import check_of
from deployments.lifecycle.allocation.services.health import first_health
from deployments.lifecycle.allocation.services.recovery import (
    attempts_open,
    execution_id,
    group_goes_on,
    recovers,
)
from deployments.models import DOCUMENTS, LOCK_ORDER, Allocation, AllocationAttempt, Deployment
from deployments.rules import states
from deployments.rules.events import EventKind, News
from deployments.rules.failures import Cause, after_failures, explain, failed
from deployments.rules.states import AllocationStatus as Status
from deployments.rules.states import Desired
from deployments.services.timeline import announce, lines_together, record, retract_start
from deployments.spec.ensemble.model import AllocationType
from node.machine.services.ledger import allocate_reservations, release_reservations

Kind = TypeVar("Kind", bound=Report)
EXPOSED_MAX: Final = 30  # ports; some images name a whole range
# After a request to stop, an end with one of these causes is not a failure.
STOPPED: Final = frozenset(
    {Cause.STOPPED, Cause.COMPLETED, Cause.EXIT_CODE, Cause.GONE, Cause.ENGINE_RESTARTED, Cause.CUT_OFF}
)
# With these causes an instance may have stood still for long before its node noticed.
DOWN: Final = frozenset({Cause.GONE, Cause.ENGINE_RESTARTED})
# The wish for an instance that has completed. One that was about to move stays, or its work would be done twice.
DONE: Final = Case(
    When(status=Status.COMPLETED, current=True, desired=Desired.RETIRE, then=Value(Desired.RUN.value)),
    default=F("desired"),
)


@dataclass(frozen=True, slots=True)
class Verdict:
    """The result of an end for an instance: its status, its cause, and a sentence for the timeline."""

    status: Status
    cause: Cause
    text: str


def reports_store(reports: Sequence[Report]) -> list[Receipt]:
    """Store reports, and return the receipt of each. An instance may have one report beside its progress."""
    now = timezone.now()
    with transaction.atomic(), lines_together():
        rows = _locked(reports)
        fits = [report.key in rows and _fits(report, rows[report.key]) for report in reports]

        def of(kind: type[Kind]) -> list[tuple[Allocation, Kind]]:
            fitting = (report for report, good in zip(reports, fits, strict=True) if good)
            return [(rows[report.key], report) for report in fitting if isinstance(report, kind)]

        for row, progress in of(Progress):
            Allocation.objects.filter(pk=row.pk).update(progress=progress.text[:120])
        for row, prepared in of(Prepared):
            _prepared(row, prepared, now)
        refusals = _started(of(Started), now)
        _ended(of(Ended), now)
        _keep_in_sight([row.deployment for row, report in of(Report) if not isinstance(report, Progress)])
        for deployment, node_id in {(row.deployment, row.node_id) for row, _ in of(Report)}:
            announce(deployment, [node_id])
    return [
        Receipt(good and report.key not in refusals, refusals.get(report.key, ""))
        for report, good in zip(reports, fits, strict=True)
    ]


def allocation_ended(allocation: Allocation, ending: Ending) -> bool:
    """Store an end that the site knows without a report. Return False if the attempt has ended already."""
    key, deployment_id = allocation.pk, allocation.deployment_id
    report = Ended(key=key, deployment_id=deployment_id, attempt=allocation.attempt, ending=ending)
    return reports_store([report])[0].stored


def _locked(reports: Sequence[Report]) -> dict[str, Allocation]:
    """Return the instances that have not ended. Everybody locks a deployment before its other rows."""
    locked = Deployment.objects.select_for_update(no_key=True).defer(*DOCUMENTS).order_by(*LOCK_ORDER)
    deployments = {row.pk: row for row in locked.filter(pk__in={report.deployment_id for report in reports})}
    unended = Allocation.objects.exclude(status__in=states.ALLOCATION_TERMINAL).order_by()
    rows = unended.in_bulk({report.key for report in reports})
    for row in rows.values():
        row.deployment = deployments[row.deployment_id]
    return rows


def _fits(report: Report, row: Allocation) -> bool:
    if row.status == Status.RUNNING:
        return report.attempt == row.attempt and isinstance(report, Progress | Ended)
    return report.attempt == row.attempt or (report.attempt == row.attempt + 1 and not row.execution_id)


def _prepared(row: Allocation, report: Prepared, now: datetime) -> None:
    if report.gap and row.name not in row.in_way:
        row.in_way, row.gap = [*row.in_way, row.name], report.gap
    open_before = None if report.open_before is None else list(report.open_before)
    Allocation.objects.filter(pk=row.pk).update(
        prepared_at=now, progress="", open_before=open_before, in_way=row.in_way, gap=row.gap
    )
    record(row.deployment, EventKind.ALLOCATION, f"{row} is prepared", allocation=row)


def _started(starts: Sequence[tuple[Allocation, Started]], now: datetime) -> dict[str, str]:
    """Store the starts of the instances that still have their resources. Return why the others have none."""
    refusals = {
        key: fault.detail for key, fault in allocate_reservations([row.pk for row, _ in starts], now).items()
    }
    for row, report in starts:
        if row.pk in refusals:
            continue
        # The check of an image is made for the service that it runs. A task has to ask for it.
        own = row.spec.get("healthcheck")
        counts = row.type == AllocationType.SERVICE or own
        brought = dict(report.image_check) if report.image_check and counts else None
        Allocation.objects.filter(pk=row.pk).update(
            status=Status.RUNNING,
            priv_addr=report.address,
            exposed=" ".join(map(str, sorted(report.exposed)[:EXPOSED_MAX])),
            started_at=report.at,
            progress="",
            reason="",
            detail="",
            restart_at=None,
            up_at=None,
            held_bytes=0,
            notes="\n".join(report.notes),
            image_check=brought,
            **first_health(check_of(own, brought)),
        )
        AllocationAttempt.objects.filter(allocation=row.pk, ended_at=None).update(started_at=report.at)
        if row.deployment.site:
            meter_start(row, report.at, now)
        text = f"{row} started{after_failures(row.early_ends)}"
        record(row.deployment, EventKind.ALLOCATION, text, allocation=row, status=Status.RUNNING)
        if row.restarting:
            group_goes_on(row.deployment_id)
    return refusals


def _ended(ends: Sequence[tuple[Allocation, Ended]], now: datetime) -> None:
    """Store the ends of attempts with their causes. Then restart each instance, or free its resources."""
    for row, report in ends:
        if row.status == Status.RUNNING and report.ending.cause == Cause.START_FAILED:
            retract_start(row)
        if report.attempt > row.attempt:
            row.attempt = report.attempt
            row.execution_id = execution_id(row)
            Allocation.objects.filter(pk=row.pk).update(attempt=row.attempt, execution_id=row.execution_id)
            attempts_open([row])
    judged = [(row, report.ending, _verdict(row, report.ending)) for row, report in ends]
    alike = defaultdict[tuple[Status, Cause, str, int | None], list[str]](list)
    for row, ending, verdict in judged:
        alike[verdict.status, verdict.cause, ending.detail, ending.exit_code].append(row.pk)
    for (status, cause, detail, exit_code), keys in alike.items():
        end = {"detail": detail, "exit_code": exit_code, "ended_at": now}
        Allocation.objects.filter(pk__in=keys).update(status=status, reason=cause, progress="", **end)
        AllocationAttempt.objects.filter(allocation__in=keys, ended_at=None).update(cause=cause, **end)
    final = [row for row, ending, verdict in judged if not _goes_on(row, ending, verdict, now)]
    if final:
        # They do not start again, even if they waited for a restart.
        keys = [row.pk for row in final]
        Allocation.objects.filter(pk__in=keys).update(desired_attempt=0, restart_at=None, desired=DONE)
        release_reservations(keys)
    for deployment_id in {row.deployment_id for row in final if row.awaited_to_end}:
        group_goes_on(deployment_id)


def _goes_on(row: Allocation, ending: Ending, verdict: Verdict, now: datetime) -> bool:
    """Put an end on the timeline, and ask for the next attempt if there is one."""
    has_failed = verdict.status is Status.FAILED
    record(
        row.deployment,
        EventKind.ALLOCATION,
        verdict.text,
        allocation=row,
        news=News.CRASH if has_failed else None,
        status=verdict.status,
        cause=verdict.cause,
        exit_code=ending.exit_code,
    )
    again = verdict.status is not Status.COMPLETED and recovers(
        row, cause=verdict.cause, failed=has_failed, detail=ending.detail, now=now
    )
    if row.deployment.site and (not again or ending.cause in DOWN):
        meter_end(row, ending.at or (None if ending.cause in DOWN else now))
    return again


def _verdict(row: Allocation, ending: Ending) -> Verdict:
    """Judge an end. A service that exits by itself has failed, unless its restart policy accepts exit code 0."""
    is_task = row.type == AllocationType.TASK
    if ending.cause == Cause.COMPLETED and is_task and row.restarting:
        return Verdict(Status.COMPLETED, Cause.COMPLETED, f"{row} completed before its group was restarted")
    if ending.cause == Cause.COMPLETED and is_task and (row.desired == Desired.RETIRE or row.paused):
        return Verdict(Status.COMPLETED, Cause.COMPLETED, f"{row} completed before it was stopped")
    if row.stopping and ending.cause == Cause.KILLED:
        return Verdict(Status.TERMINATED, Cause.KILLED, f"{row} was {explain(ending.cause, ending.detail)}")
    if row.stopping and (ending.cause in STOPPED or row.status == Status.PENDING):
        return Verdict(Status.TERMINATED, Cause.STOPPED, f"{row} stopped")
    if ending.cause != Cause.COMPLETED:
        return Verdict(Status.FAILED, ending.cause, failed(row, ending.cause, ending.detail))
    if is_task or row.declared.may_complete:
        return Verdict(Status.COMPLETED, Cause.COMPLETED, f"{row} completed")
    return Verdict(Status.FAILED, Cause.EXITED, f"{row} exited by itself, but it is a service")


def _keep_in_sight(deployments: Sequence[Deployment]) -> None:
    """Mark the deployments that a sweep would take for calm. The node may die before it wakes the engine."""
    if calm := {row.pk for row in deployments if row.status == states.RUNNING and not row.only_tasks}:
        Deployment.objects.filter(pk__in=calm).update(unreconciled=True)
