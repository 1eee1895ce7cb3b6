"""The orchestrator receives the bids and reports of providers, and copies the reports into its instances.

Each report has the complete state, so only the newest one matters; others may be lost or arrive out of order. The
caller holds the lock of the deployment's row.
"""

from collections.abc import Iterable, Mapping
from dataclasses import replace
from datetime import datetime, timedelta
from typing import Any

from django.db import transaction
from django.db.models import Exists, OuterRef, Q, QuerySet
from django.utils import timezone

from capabilities.rules.statements import PlainText, Statement
from deployments.allocations.rules.recovery import may_run_again
from deployments.allocations.services.lifecycle import write_off_allocations
from deployments.allocations.services.recovery import wake_restarting_group
from deployments.bids.services.rounds import record_site_bids
from deployments.bids.services.sampling import explain_unsolicited_bid
from deployments.costs.services.meter import (
    record_reported_spans,
    record_span_ends,
)
from deployments.ensemble.graph import map_cross_node_dependencies
from deployments.formats.answers import GivenPort
from deployments.jobs.progress_services import store_progress_bar
from deployments.machines.loss import record_node_lost, record_node_return
from deployments.models import Allocation, BidRequest, Deployment, Part
from deployments.networks.orchestrator import accept_site_subnet_reports
from deployments.placement.commit import assign_ports
from deployments.remote.messages import JobState
from deployments.remote.rules import (
    JobReport,
    ObservedState,
    RemoteInstanceReport,
    StoredInstance,
    derive_confirmed_part_state,
    interpret_instance_report,
)
from deployments.remote.services.grants import grant_ensemble_access
from deployments.remote.services.parts import (
    choose_instance_desired,
    list_part_instances,
    list_site_machines,
    load_part_lease,
    wake_part_sender,
)
from deployments.remote.services.routing import resolve_reported_host
from deployments.results.checkpoints import KEEP_RESULTS, NOT_DUE, request_checkpoints
from deployments.rules import states
from deployments.rules.events import EventKind, News
from deployments.rules.failures import (
    CRASHES,
    GIVEN_BACK,
    UNCONFIRMED_CAUSES,
    Cause,
)
from deployments.rules.node_notices import has_node_notice, load_node_notices
from deployments.rules.pins import dump_pins
from deployments.rules.ports import close_ports
from deployments.rules.progress import Progress, parse_progress_kind
from deployments.rules.states import (
    ALLOCATION_TERMINAL,
    EVICTIONS,
    Desired,
    Interruption,
    PartState,
    Resume,
    awaits_resume,
)
from deployments.services.deadlines import record_start_progress
from deployments.services.stop import ADVANCE_TASK
from deployments.services.timeline import (
    broadcast_deployment_change,
    record_timeline_event,
    retract_start_events,
)
from deployments.statements.attempts import (
    AttemptFailed,
    ServiceFinished,
    ServiceOnStandby,
    ServicePending,
    ServiceStarted,
    ServiceStopped,
)
from deployments.statements.availability import LendingSiteReturned
from deployments.statements.failures import build_end_cause
from deployments.statements.service_notices import ServiceNotice
from deployments.versions.selectors import load_version_allocations, load_version_ensemble
from deployments.volumes.site_services import record_remote_mounts
from node.models import Node, Peer
from node.peers.selectors.names import get_site_name
from node.volumes.person_keys import COMPARE
from node.wake import NETWORK_QUEUE, enqueue_on_commit

Status = Allocation.Status
# The task that copies the log of an allocation that has ended on another site; a sweep finds those that it missed.
KEEP_LOG_TASK = "workers.tasks.streams.keep_log"
LEAVING = timedelta(seconds=5)
CACHE_COMPARISON_S = 3.0


def mark_unreconciled(deployment: Deployment) -> None:
    """Note that the engine has new facts to look at, so that a sweep finds them if its wake-up is lost."""
    if not deployment.unreconciled:
        deployment.unreconciled = True
        Deployment.objects.filter(pk=deployment.pk).update(unreconciled=True)


def record_part_contact(part: Part, now: datetime) -> None:
    """Note that the site of a part is there. If it has something to be told, that is due now."""
    # A site still reports for some moments after it has said that it shuts down.
    has_returned = part.left_at is not None and now > part.left_at + LEAVING
    if part.lost_at is not None or has_returned:
        part.left_at = None
        mark_unreconciled(part.deployment)
        event = LendingSiteReturned(get_site_name(part.site), list_site_machines(part.deployment, part.site))
        record_timeline_event(part.deployment, EventKind.RECOVERY, event, site=part.site)
        broadcast_deployment_change(part.deployment)
    waits = part.behind or part.state == PartState.REVERTING
    if waits and (part.tries or part.lost_at):
        wake_part_sender(part)
    part.heard_at, part.lost_at, part.tries, part.trouble = now, None, 0, ""
    part.next_at = now if waits else load_part_lease(part).compute_next_poll_at(now)
    part.save(update_fields=["heard_at", "lost_at", "left_at", "tries", "trouble", "next_at"])


def record_returned_sites(now: datetime) -> None:
    """Note which lost sites of ended parts answer again. Such a part sends no report that would tell."""
    seen_since = Peer.objects.filter(did=OuterRef("site"), last_seen_at__gt=OuterRef("lost_at"))
    returned = Part.objects.filter(Exists(seen_since), state=PartState.ENDED, lost_at__isnull=False)
    for part_id, deployment_id in returned.values_list("pk", "deployment"):
        with transaction.atomic():
            Deployment.objects.select_for_update(no_key=True).filter(pk=deployment_id).first()
            if part := returned.filter(pk=part_id).first():
                record_part_contact(part, now)


def apply_job_report(part: Part, report: JobState, now: datetime) -> None:
    """Copy a report into the rows of this site, unless a newer one is known."""
    if report.sequence > part.sequence:
        _apply_generation(part, report)
        _apply_instance_reports(part, report, now)
        if part.deployment.has_subnet and accept_site_subnet_reports(part, report.network or ()):
            mark_unreconciled(part.deployment)
    record_part_contact(part, now)


def _apply_generation(part: Part, report: JobState) -> None:
    part.sequence = report.sequence
    if report.generation > part.generation:
        # This site was restored from a backup, and counts on from there.
        part.generation = report.generation + 1
        wake_part_sender(part)
    elif report.generation != part.observed_generation:
        part.observed_generation = report.generation
        mark_unreconciled(part.deployment)
        if not part.behind:
            part.state = derive_confirmed_part_state(PartState(part.state))
    part.save(update_fields=["sequence", "generation", "observed_generation", "state"])


def _apply_instance_reports(part: Part, report: JobState, now: datetime) -> None:
    may_still_run = Q(reason__in=UNCONFIRMED_CAUSES) | Q(current=True, resume=Resume.UNATTENDED)
    over = Q(desired=Desired.RETIRE, status__in=ALLOCATION_TERMINAL) & ~may_still_run
    rows = {
        (row.name, row.round): row
        for row in list_part_instances(part).exclude(over).select_related("node").defer("spec")
    }
    names = {name for name, _ in rows}
    started, ended = list[Allocation](), list[Allocation]()
    changed = strays = False
    job = JobReport(report.reason, report.lease_over)
    for instance_report in report.parse_instance_reports():
        row = rows.pop((instance_report.name, instance_report.round), None)
        if (
            row
            and _admit_report(part, row, instance_report)
            and (
                observed := interpret_instance_report(
                    _build_stored_instance(part, row, instance_report), instance_report, job
                )
            )
        ):
            _record_node_presence(row.node, instance_report.node_lost, now)
            before = row.started_at, row.ended_at
            if row.reason == Cause.ABANDONED:
                # Later numbers belong to its successor, and so do the logs and results stored under them.
                observed = replace(observed, attempt=row.attempt)
            if observed.status == Status.PENDING:
                kind = parse_progress_kind(observed.progress_kind)
                row.deployment = part.deployment
                record_start_progress(row, Progress(observed.progress, kind), now)
            changed |= _store_observed_state(part.deployment, row, observed)
            changed |= _store_interruption(row, instance_report.interruption)
            _store_give_back_reason(row, instance_report, job)
            if instance_report.pins and (pins := dump_pins(instance_report.pins)) != row.pins:
                Allocation.objects.filter(pk=row.pk).update(pins=pins)
            if instance_report.progress_bar:
                store_progress_bar(row, instance_report.progress_bar)
            if row.status not in ALLOCATION_TERMINAL:
                changed |= _store_ports(row, instance_report, now) | _store_blockers(
                    row, instance_report, names
                )
            started += [row] if row.started_at not in (None, before[0]) else []
            ended += [row] if row.ended_at != before[1] else []
        wanted_here = row is not None and choose_instance_desired(row) in states.WANTED
        strays |= instance_report.wanted and not instance_report.observed.ended and not wanted_here
    if report.generation == part.observed_generation:
        unended = (row for row in rows.values() if row.status not in ALLOCATION_TERMINAL)
        if absent := [row.pk for row in unended if row.generation <= part.observed_generation]:
            write_off_missing_instances(Allocation.objects.filter(pk__in=absent), now)
            changed = True
    if report.metered:
        record_reported_spans(part, report.metered, now)
    if report.span_ends:
        record_span_ends(part, report.span_ends)
    if strays and not part.behind:
        # The site takes this generation for another one, as after a restored backup.
        part.generation += 1
        part.save(update_fields=["generation"])
        wake_part_sender(part)
    if started or ended:
        record_remote_mounts(started, now)
        # Work without volumes changes only a cache. Its first line and its results come first.
        has_volumes = any(
            load_version_allocations(row.version_id)[row.name].spec.volumes for row in (*started, *ended)
        )
        enqueue_on_commit(
            COMPARE, part.site, queue=NETWORK_QUEUE, after_s=0.0 if has_volumes else CACHE_COMPARISON_S
        )
    if changed:
        mark_unreconciled(part.deployment)
        broadcast_deployment_change(part.deployment)
        if map_cross_node_dependencies(load_version_ensemble(part.deployment.version_id)):
            wake_restarting_group(part.deployment_id)


def _admit_report(part: Part, row: Allocation, report: RemoteInstanceReport) -> bool:
    """Say whether a report may change an instance. An ended one runs again if a message to its inbox has started it."""
    if row.status not in ALLOCATION_TERMINAL or row.reason in UNCONFIRMED_CAUSES:
        return True
    if row.resume == Resume.UNATTENDED and row.interruption == Interruption.EVICTED:
        return _admit_report_on_evicted_job(part, row, report)
    if (
        part.state != PartState.ALLOCATED
        or part.deployment.stopping
        or report.observed.attempt <= row.attempt
    ):
        return False
    if not report.observed.ended:
        row.desired = Desired.RUN
        Allocation.objects.filter(pk=row.pk).update(desired=Desired.RUN)
    return not report.observed.ended


def _admit_report_on_evicted_job(part: Part, row: Allocation, report: RemoteInstanceReport) -> bool:
    """Say whether the provider has resumed an evicted job, or no longer will. The pause is then over."""
    was_resumed = report.observed.attempt > row.attempt
    rows = Allocation.objects.filter(pk=row.pk)
    if row.awaits_resume and not part.deployment.stopping:
        if not was_resumed and report.paused and report.interruption is Interruption.EVICTED:
            return False
        row.desired, row.evicted = Desired.RUN, None
        rows.update(desired=Desired.RUN, evicted=None, **NOT_DUE)
        return True
    # The provider resumed it before it heard of the stop, so this site's results are no longer the newest.
    if was_resumed and row.desired == Desired.RETIRE:
        request_checkpoints([row.pk])
    return was_resumed and (report.observed.ended or part.deployment.completed_at is None)


def _store_interruption(row: Allocation, interruption: Interruption | None) -> bool:
    """Store why an instance was interrupted. Only for a job that its provider resumes does that end by itself."""
    keeps_stored = row.interruption and row.resume != Resume.UNATTENDED
    if keeps_stored or interruption == row.interruption:
        return False
    row.interruption = interruption
    return bool(Allocation.objects.filter(pk=row.pk).update(interruption=interruption))


def _store_give_back_reason(row: Allocation, report: RemoteInstanceReport, job: JobReport) -> None:
    """Store the statement behind the sentence in `detail`, if the provider has ended an instance by itself."""
    reason = report.stop_reason if row.reason in GIVEN_BACK and (report.given_back or job.reason) else None
    document = reason.dump() if reason else None
    if document != row.give_back_reason:
        Allocation.objects.filter(pk=row.pk).update(give_back_reason=document)


def write_off_missing_instances(rows: QuerySet[Allocation], now: datetime) -> None:
    """Write off instances that their site does not have. One that was to start there may get another place."""
    rows.filter(status=Status.PENDING).update(leased=True)
    write_off_allocations(rows.filter(desired__in=states.UNWANTED), Cause.STOPPED, "stopped", now)
    write_off_allocations(rows, Cause.STOPPED_THERE, "its site no longer has it", now)


def _build_stored_instance(part: Part, row: Allocation, report: RemoteInstanceReport) -> StoredInstance:
    serves = row.current and row.desired == Desired.RUN and not row.leased
    is_resumed = awaits_resume(row.resume, report.interruption, paused=report.paused)
    return StoredInstance(
        desired=Desired(row.desired),
        desired_attempt=row.desired_attempt,
        confirmed=row.generation <= part.observed_generation,
        status=row.status,
        attempt=row.attempt,
        reason=row.reason,
        can_pause=serves
        and (is_resumed or load_version_allocations(row.version_id)[row.name].bound_to_machine),
        may_run_again=report.interruption is not Interruption.SITE_OFFLINE or _has_retries_left(row, report),
    )


def _has_retries_left(row: Allocation, report: RemoteInstanceReport) -> bool:
    evicted = Allocation.objects.filter(
        deployment=row.deployment_id, name=row.name, interruption__in=EVICTIONS
    )
    return may_run_again(
        load_version_allocations(row.version_id)[row.name].spec, report.observed.attempt - evicted.count()
    )


def _record_node_presence(node: Node, lost: bool, now: datetime) -> None:
    """Note that the provider has lost one of its nodes or has it back; in between, the state of its part is unknown."""
    rows = Node.known.filter(pk=node.pk, lost_at__isnull=lost).exclude(site="")
    if lost != (node.lost_at is not None) and rows.update(lost_at=now if lost else None):
        (record_node_lost if lost else record_node_return)(node)


def _store_observed_state(deployment: Deployment, row: Allocation, observed: ObservedState) -> bool:
    values = observed.to_columns()
    if all(getattr(row, name) == value for name, value in values.items()):
        return False
    before = row.status, row.attempt
    _record_new_notices(deployment, row, observed)
    ending = {"desired_attempt": 0, "end_reported_at": timezone.now()} if observed.ended else {}
    Allocation.objects.filter(pk=row.pk).update(**values, **ending)
    for name, value in values.items():
        setattr(row, name, value)
    if (row.status, row.attempt) != before and observed.ended:
        enqueue_on_commit(KEEP_RESULTS, row.pk, queue=NETWORK_QUEUE)
        enqueue_on_commit(KEEP_LOG_TASK, row.pk, queue=NETWORK_QUEUE)
    if (row.status, row.attempt) != before:
        if before == (Status.RUNNING, row.attempt) and row.reason == Cause.START_FAILED:
            retract_start_events(row)
        data = {"status": row.status, "cause": row.reason, "exit_code": row.exit_code}
        # An attempt that is followed by another one is reported as pending, with the cause of its end.
        again = row.status == Status.PENDING and row.reason in CRASHES
        has_failed = row.status == Status.FAILED and row.reason != Cause.EVICTED
        news = News.CRASH if again or has_failed else None
        record_timeline_event(
            deployment,
            EventKind.ALLOCATION,
            _build_status_event(row),
            allocation=row,
            actor="",
            news=news,
            **data,
        )
    return True


def _record_new_notices(deployment: Deployment, row: Allocation, observed: ObservedState) -> None:
    recorded = load_node_notices(row.timeline_lines, row.timeline_statements)
    for notice in load_node_notices(observed.timeline_lines, observed.timeline_statements):
        if not has_node_notice(recorded, notice):
            record_timeline_event(
                deployment, EventKind.NOTICE, ServiceNotice(row.name, notice), allocation=row
            )
    if observed.leave_reason and not row.leave_reason:
        event = ServiceNotice(row.name, PlainText(observed.leave_reason))
        record_timeline_event(deployment, EventKind.NOTICE, event, allocation=row, news=News.EVICTED)


def _store_ports(row: Allocation, report: RemoteInstanceReport, now: datetime) -> bool:
    """Store the ports that the site has given. A commit with others than the ensemble asks for is not kept."""
    rows = Allocation.objects.filter(pk=row.pk)
    try:
        ports = _build_instance_ports(row, report.ports)
    except LookupError, ValueError:
        if row.desired == Desired.HOLD:
            write_off_allocations(
                rows, Cause.REFUSED, "its answer cannot be used: the ports do not match", now
            )
        return row.desired == Desired.HOLD
    if report.ports_closed:
        ports = close_ports(ports)
    host = resolve_reported_host(row.node.site, report.host) or row.host
    return (ports, host) != (row.ports, row.host) and bool(rows.update(ports=ports, host=host))


def _store_blockers(row: Allocation, report: RemoteInstanceReport, names: set[str]) -> bool:
    """Store what the site has found in the way of an instance. It has no say about `names` that it does not run."""
    blocked_by = sorted(names.intersection(report.blocked_by))
    rows = Allocation.objects.filter(pk=row.pk)
    return (blocked_by, report.blocked_reason) != (row.blocked_by, row.blocked_reason) and bool(
        rows.update(blocked_by=blocked_by, blocked_reason=report.blocked_reason)
    )


def _build_instance_ports(row: Allocation, public: Iterable[int]) -> list[GivenPort]:
    """Return the ports of an instance with these public numbers; raise LookupError or ValueError if they do not fit."""
    return assign_ports(load_version_ensemble(row.version_id).nodes[row.ensemble_node], row.name, public)


def _build_status_event(row: Allocation) -> Statement:
    service, machine = row.name, row.node.name
    match row.status:
        case Status.PENDING:
            is_restart = max(row.attempt, row.desired_attempt) > 1
            return ServicePending(service, machine, row.progress, is_restart)
        case Status.RUNNING:
            return ServiceStarted(service, machine, is_remote=True, failures=row.early_ends)
        case Status.STANDBY:
            return ServiceOnStandby(service, machine)
        case Status.COMPLETED:
            return ServiceFinished(service, machine, is_remote=True)
        case Status.FAILED:
            end = build_end_cause(row.reason, row.detail, row.exit_code)
            return AttemptFailed(service, machine, end, is_remote=True)
    return ServiceStopped(service, machine, is_remote=True)


def receive_site_bids(
    did: str, ensemble_id: str, nonce: int, document: Mapping[str, Any], now: datetime
) -> str:
    """Store the bids of a site for an open round; return why they do not count, empty if they do."""
    request = BidRequest.objects.filter(deployment_id=ensemble_id, round=nonce).first()
    if request is None:
        return f"this site has no round {nonce} for ensemble {ensemble_id[:8]}"
    if request.closed_at is not None:
        return "the round is closed"
    peer = Peer.objects.filter(did=did).first()
    if peer is None:
        return "this site was not asked"
    if did not in request.asked and (reason := explain_unsolicited_bid(request, peer)):
        return reason
    if request.bids.filter(node__site=did).exists():
        return "it has bid in this round already"
    record_site_bids(request, peer, document)
    return ""


def receive_job_report(did: str, report: JobState, now: datetime) -> str:
    """Store a report; return why its job is no longer wanted, empty if it still is."""
    ensemble = f"ensemble {report.ensemble_id[:8]}"
    with transaction.atomic():
        rows = Deployment.objects.select_for_update(no_key=True).filter(
            pk=report.ensemble_id, delete_wanted=False
        )
        deployment = rows.first()
        if deployment is None:
            return f"{ensemble} no longer exists here"
        part = deployment.parts.filter(site=did, epoch=report.epoch).first()
        if part is None:
            return f"round {report.epoch} of {ensemble} was not given to this site"
        unreached = bool(part.tries)  # taking the report forgets the tries
        apply_job_report(part, report, now)
        if deployment.unreconciled:
            enqueue_on_commit(ADVANCE_TASK, deployment.pk, queue="orchestrator")
        if part.state not in (Part.State.REVERTING, Part.State.ENDED):
            grant_ensemble_access(did, deployment.pk)
        elif report.status not in states.TERMINAL:
            # The part that is under way says which instances are retired, and only those finish their answers.
            update_pending = part.state == Part.State.REVERTING and part.behind and not unreached
            return "" if update_pending else f"round {report.epoch} of {ensemble} is over"
        elif part.state == Part.State.REVERTING:
            wake_part_sender(part)  # only the answer to this site's message ends the part
    return ""
