"""Stores the reports of a node, all in one transaction."""

from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Final

from django.db import transaction
from django.db.models import Case, F, Value, When
from django.utils import timezone

from capabilities.rules.statements import Statement
from deployments.allocations.rules.assignments import (
    EndedReport,
    ExecutionEnd,
    InstanceReport,
    PreparedReport,
    ProgressReport,
    ReportReceipt,
    StartedReport,
)
from deployments.allocations.rules.health import resolve_health_check
from deployments.allocations.services.health import build_initial_health_fields
from deployments.allocations.services.kept_containers import would_replace_held_results
from deployments.allocations.services.recovery import (
    build_execution_id,
    create_attempt_rows,
    try_restart_allocation,
    wake_restarting_group,
)
from deployments.costs.rules.spans import SpanEnd
from deployments.costs.services.meter import get_billed_guest, start_metering, stop_metering
from deployments.ensemble.model import AllocationType
from deployments.models import LOCK_ORDER, RELATED_DEFERRED_FIELDS, Allocation, AllocationAttempt, Deployment
from deployments.rules import states
from deployments.rules.events import EventKind, News
from deployments.rules.failures import (
    MACHINE_CAUSES,
    Cause,
)
from deployments.rules.pins import dump_pins
from deployments.rules.progress import Progress
from deployments.rules.states import AllocationStatus as Status
from deployments.rules.states import Desired
from deployments.services.deadlines import record_start_progress
from deployments.services.timeline import (
    batch_timeline_events,
    broadcast_deployment_change,
    record_timeline_event,
    retract_start_events,
)
from deployments.statements.attempts import (
    AttemptFailed,
    Overtaken,
    ServiceExited,
    ServiceFinished,
    ServiceKilled,
    ServicePrepared,
    ServiceStarted,
    ServiceStopped,
)
from deployments.statements.failures import build_end_cause
from node.machines.services.ledger import allocate_reservations, release_reservations

EXPOSED_MAX: Final = 30  # ports; some images name a whole range
# After a request to stop, an end with one of these causes is not a failure.
CLEAN_STOP_CAUSES: Final = frozenset(
    {Cause.STOPPED, Cause.COMPLETED, Cause.EXIT_CODE, Cause.GONE, *MACHINE_CAUSES}
)
# With these causes an instance may have stood still for long before its node noticed.
LATE_NOTICED_CAUSES: Final = frozenset({Cause.GONE, Cause.ENGINE_RESTARTED})
# The wish for an instance that has completed. One that was about to move stays, or its work would be done twice.
DESIRED_AFTER_END: Final = Case(
    When(status=Status.COMPLETED, current=True, desired=Desired.RETIRE, then=Value(Desired.RUN.value)),
    default=F("desired"),
)


@dataclass(frozen=True, slots=True)
class EndVerdict:
    """The result of an end for an instance: its status, its cause, and the event for the timeline."""

    status: Status
    cause: Cause
    event: Statement


def store_instance_reports(reports: Sequence[InstanceReport]) -> list[ReportReceipt]:
    """Store reports, and return the receipt of each. An instance may have one report beside its progress."""
    now = timezone.now()
    with transaction.atomic(), batch_timeline_events():
        rows = _lock_reported_instances(reports)
        fits = [report.key in rows and _is_applicable(report, rows[report.key]) for report in reports]

        def select_reports[ReportT: InstanceReport](kind: type[ReportT]) -> list[tuple[Allocation, ReportT]]:
            fitting = (report for report, applies in zip(reports, fits, strict=True) if applies)
            return [(rows[report.key], report) for report in fitting if isinstance(report, kind)]

        for row, progress in select_reports(ProgressReport):
            text = progress.text[:120]
            record_start_progress(row, Progress(text, progress.kind), now)
            Allocation.objects.filter(pk=row.pk).update(progress=text, progress_kind=progress.kind)
        for row, prepared in select_reports(PreparedReport):
            _store_prepared(row, prepared, now)
        refusals = _store_starts(select_reports(StartedReport), now)
        _store_ends(select_reports(EndedReport), now)
        changed = [
            row.deployment
            for row, report in select_reports(InstanceReport)
            if not isinstance(report, ProgressReport)
        ]
        _mark_unreconciled(changed)
        for deployment, node_id in {
            (row.deployment, row.node_id) for row, _ in select_reports(InstanceReport)
        }:
            broadcast_deployment_change(deployment, [node_id], is_progress=deployment not in changed)
    return [
        ReportReceipt(applies and report.key not in refusals, refusals.get(report.key, ""))
        for report, applies in zip(reports, fits, strict=True)
    ]


def record_allocation_end(allocation: Allocation, ending: ExecutionEnd) -> bool:
    """Store an end that the site knows without a report. Return False if the attempt has ended already."""
    key, deployment_id = allocation.pk, allocation.deployment_id
    report = EndedReport(key=key, deployment_id=deployment_id, attempt=allocation.attempt, ending=ending)
    return store_instance_reports([report])[0].stored


def _lock_reported_instances(reports: Sequence[InstanceReport]) -> dict[str, Allocation]:
    """Return the instances that have not ended. Everybody locks a deployment before its other rows."""
    locked = (
        Deployment.objects.select_for_update(no_key=True)
        .defer(*RELATED_DEFERRED_FIELDS)
        .order_by(*LOCK_ORDER)
    )
    deployments = {row.pk: row for row in locked.filter(pk__in={report.deployment_id for report in reports})}
    unended = Allocation.objects.exclude(status__in=states.ALLOCATION_TERMINAL).order_by()
    rows = unended.select_related("node", "owner").in_bulk({report.key for report in reports})
    for row in rows.values():
        row.deployment = deployments[row.deployment_id]
    return rows


def _is_applicable(report: InstanceReport, row: Allocation) -> bool:
    if row.status == Status.RUNNING:
        return report.attempt == row.attempt and isinstance(report, ProgressReport | EndedReport)
    return report.attempt == row.attempt or (report.attempt == row.attempt + 1 and not row.execution_id)


def _store_prepared(row: Allocation, report: PreparedReport, now: datetime) -> None:
    if report.blocked_reason and row.name not in row.blocked_by:
        row.blocked_by, row.blocked_reason = [*row.blocked_by, row.name], report.blocked_reason
    predecessor_ports = None if report.predecessor_ports is None else list(report.predecessor_ports)
    Allocation.objects.filter(pk=row.pk).update(
        prepared_at=now,
        progress="",
        progress_kind=None,
        predecessor_ports=predecessor_ports,
        blocked_by=row.blocked_by,
        blocked_reason=row.blocked_reason,
    )
    event = ServicePrepared(row.name, row.node.name)
    record_timeline_event(row.deployment, EventKind.ALLOCATION, event, allocation=row)


def _store_starts(starts: Sequence[tuple[Allocation, StartedReport]], now: datetime) -> dict[str, str]:
    """Store the starts of the instances that still have their resources. Return why the others have none."""
    refusals = {
        key: error.detail for key, error in allocate_reservations([row.pk for row, _ in starts], now).items()
    }
    for row, report in starts:
        if row.pk in refusals:
            continue
        # The check of an image is made for the service that it runs. A task has to ask for it.
        own_check = row.spec.get("healthcheck")
        counts = row.type == AllocationType.SERVICE or own_check
        image_check = dict(report.image_check) if report.image_check and counts else None
        Allocation.objects.filter(pk=row.pk).update(
            status=Status.RUNNING,
            priv_addr=report.address,
            exposed=" ".join(map(str, sorted(report.exposed)[:EXPOSED_MAX])),
            started_at=report.at,
            progress="",
            progress_kind=None,
            reason="",
            detail="",
            had_oom_kill=None,
            restart_at=None,
            up_at=None,
            held_bytes=0,
            warnings="\n".join(report.notes),
            image_check=image_check,
            pins=dump_pins(report.pins) or row.pins,
            **build_initial_health_fields(resolve_health_check(own_check, image_check)),
        )
        AllocationAttempt.objects.filter(allocation=row.pk, ended_at=None).update(started_at=report.at)
        if get_billed_guest(row):
            start_metering(row, report.at, now)
        event = ServiceStarted(row.name, row.node.name, failures=row.early_ends)
        record_timeline_event(
            row.deployment, EventKind.ALLOCATION, event, allocation=row, status=Status.RUNNING
        )
        if row.restarting:
            wake_restarting_group(row.deployment_id)
    return refusals


def _store_ends(ends: Sequence[tuple[Allocation, EndedReport]], now: datetime) -> None:
    """Store the ends of attempts with their causes. Then restart each instance, or free its resources."""
    for row, report in ends:
        if row.status == Status.RUNNING and report.ending.cause == Cause.START_FAILED:
            retract_start_events(row)
        if report.attempt > row.attempt:
            row.attempt = report.attempt
            row.execution_id = build_execution_id(row)
            Allocation.objects.filter(pk=row.pk).update(attempt=row.attempt, execution_id=row.execution_id)
            create_attempt_rows([row])
    judged = [(row, report.ending, _judge_end(row, report.ending)) for row, report in ends]
    alike = defaultdict[tuple[Status, Cause, str, int | None, bool], dict[str, datetime]](dict)
    for row, ending, verdict in judged:
        columns = verdict.status, verdict.cause, ending.detail, ending.exit_code, ending.had_oom_kill
        alike[columns][row.pk] = _choose_end_time(row, ending, now)
    for (status, cause, detail, exit_code, had_oom_kill), end_times in alike.items():
        end = {"detail": detail, "exit_code": exit_code}
        Allocation.objects.filter(pk__in=end_times).update(
            status=status,
            reason=cause,
            had_oom_kill=had_oom_kill,
            progress="",
            progress_kind=None,
            ended_at=_select_end_time("pk", end_times),
            end_reported_at=now,
            **end,
        )
        AllocationAttempt.objects.filter(allocation__in=end_times, ended_at=None).update(
            cause=cause, ended_at=_select_end_time("allocation", end_times), **end
        )
    final = [
        row for row, ending, verdict in judged if not _record_end_and_try_restart(row, ending, verdict, now)
    ]
    if final:
        # They do not start again, even if they waited for a restart.
        keys = [row.pk for row in final]
        Allocation.objects.filter(pk__in=keys).update(
            desired_attempt=0, restart_at=None, desired=DESIRED_AFTER_END
        )
        release_reservations(keys)
    for deployment_id in {row.deployment_id for row in final if row.awaited_to_end}:
        wake_restarting_group(deployment_id)


def _choose_end_time(row: Allocation, ending: ExecutionEnd, now: datetime) -> datetime:
    """Return when an attempt has ended. That is long ago if the site was down, or large results were stored first."""
    if ending.at is None or row.started_at is None or row.status != Status.RUNNING:
        return now
    return min(max(ending.at, row.started_at), now)


def _select_end_time(key_field: str, end_times: Mapping[str, datetime]) -> Case:
    return Case(*(When(**{key_field: key}, then=Value(at)) for key, at in end_times.items()))


def _record_end_and_try_restart(
    row: Allocation, ending: ExecutionEnd, verdict: EndVerdict, now: datetime
) -> bool:
    """Put an end on the timeline, and ask for the next attempt if there is one."""
    has_failed = verdict.status is Status.FAILED
    record_timeline_event(
        row.deployment,
        EventKind.ALLOCATION,
        verdict.event,
        allocation=row,
        news=News.CRASH if has_failed else None,
        status=verdict.status,
        cause=verdict.cause,
        exit_code=ending.exit_code,
    )
    restarts = verdict.status is not Status.COMPLETED and try_restart_allocation(
        row, cause=verdict.cause, failed=has_failed, detail=ending.detail, now=now
    )
    if get_billed_guest(row) and (not restarts or ending.cause in LATE_NOTICED_CAUSES):
        ended_at = ending.at or (None if ending.cause in LATE_NOTICED_CAUSES else now)
        stop_metering(row, ended_at, _explain_span_end(row, ending.cause))
    return restarts


def _explain_span_end(row: Allocation, cause: Cause) -> SpanEnd | None:
    if row.interruption in states.EVICTIONS:
        return SpanEnd.EVICTED
    return SpanEnd.OFFLINE if cause in LATE_NOTICED_CAUSES else None


def _judge_end(row: Allocation, ending: ExecutionEnd) -> EndVerdict:
    """Judge an end. A service that exits by itself has failed, unless its restart policy accepts exit code 0."""
    service, machine = row.name, row.node.name
    is_task = row.type == AllocationType.TASK
    if ending.cause == Cause.COMPLETED and is_task and row.restarting:
        finished = ServiceFinished(service, machine, before=Overtaken.GROUP_RESTART)
        return EndVerdict(Status.COMPLETED, Cause.COMPLETED, finished)
    if ending.cause == Cause.COMPLETED and is_task and (row.desired == Desired.RETIRE or row.paused):
        finished = ServiceFinished(service, machine, before=Overtaken.STOP)
        return EndVerdict(Status.COMPLETED, Cause.COMPLETED, finished)
    would_continue = row.desired == Desired.RUN and (row.stopping or ending.cause in MACHINE_CAUSES)
    if would_continue and would_replace_held_results(row):
        end = build_end_cause(Cause.RESULTS_INCOMPLETE, ending.detail, ending.exit_code)
        return EndVerdict(Status.FAILED, Cause.RESULTS_INCOMPLETE, AttemptFailed(service, machine, end))
    end = build_end_cause(ending.cause, ending.detail, ending.exit_code)
    if row.stopping and ending.cause == Cause.KILLED:
        return EndVerdict(Status.TERMINATED, Cause.KILLED, ServiceKilled(service, machine, end))
    if row.stopping and (ending.cause in CLEAN_STOP_CAUSES or row.status == Status.PENDING):
        return EndVerdict(Status.TERMINATED, Cause.STOPPED, ServiceStopped(service, machine))
    if ending.cause != Cause.COMPLETED:
        return EndVerdict(Status.FAILED, ending.cause, AttemptFailed(service, machine, end))
    if is_task or row.parsed_spec.may_complete:
        return EndVerdict(Status.COMPLETED, Cause.COMPLETED, ServiceFinished(service, machine))
    return EndVerdict(Status.FAILED, Cause.EXITED, ServiceExited(service, machine))


def _mark_unreconciled(deployments: Sequence[Deployment]) -> None:
    """Mark the deployments that a sweep would take for calm. The node may die before it wakes the engine."""
    if steady := {row.pk for row in deployments if row.status == states.RUNNING and not row.only_tasks}:
        Deployment.objects.filter(pk__in=steady).update(unreconciled=True)
