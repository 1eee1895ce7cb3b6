"""The orchestrator copies the reports of providers into the facts of its instances.

Each report has the complete state, so only the newest one matters; others may be lost or arrive out of order. The
caller holds the lock of the deployment's row.
"""

from __future__ import annotations

from collections.abc import Iterable
from datetime import datetime, timedelta

from django.db.models import Q, QuerySet
from django.utils import timezone

from deployments.access.subnet.orchestrator import reports_take
from deployments.billing.cost.services.mirror import spans_infer, spans_take
from deployments.lifecycle.allocation.rules.recovery import may_run_again
from deployments.lifecycle.allocation.services.checkpoints import mark_interrupted
from deployments.lifecycle.allocation.services.lifecycle import allocations_write_off
from deployments.lifecycle.allocation.services.recovery import group_goes_on
from deployments.lifecycle.nodes.services.loss import note_node_back, note_node_lost
from deployments.lifecycle.version.selectors import ensemble_in, wanted_in
from deployments.models import Allocation, Deployment, Part
from deployments.placement.services.commit import ports_given
from deployments.remote.messages import JobState
from deployments.remote.rules.believing import JobReport, Known, believed
from deployments.remote.rules.parts import state_when_confirmed
from deployments.remote.rules.reports import InstanceReport, Observed
from deployments.remote.rules.wishes import wish_sent
from deployments.remote.services.leases import lease_of
from deployments.remote.services.parts import instances_of, part_wake
from deployments.rules import states
from deployments.rules.events import EventKind, News
from deployments.rules.failures import CRASHES, Cause, after_failures, failed
from deployments.rules.states import ALLOCATION_TERMINAL, EVICTIONS, Desired, Interruption, PartState
from deployments.services.timeline import announce, record, retract_start
from deployments.spec.ensemble.graph import far_dependencies
from deployments.spec.formats.answers import GivenPort
from deployments.storage.volume.remote.services import volumes_mounted_there
from node.models import Node
from node.peers.selectors.names import get_site_name
from node.volume.person_keys import COMPARE
from node.wake import NETWORK_QUEUE, enqueue_on_commit

Status = Allocation.Status
# The task that copies the log of an allocation that has ended on another site; a sweep finds those that it missed.
KEEP_LOG = "workers.tasks.streams.keep_log"
NOTICES_MAX = 100
LEAVING = timedelta(seconds=5)


def unreconciled(deployment: Deployment) -> None:
    """Note that the engine has new facts to look at, so that a sweep finds them if its wake-up is lost."""
    if not deployment.unreconciled:
        deployment.unreconciled = True
        Deployment.objects.filter(pk=deployment.pk).update(unreconciled=True)


def part_heard(part: Part, now: datetime) -> None:
    """Note that the site of a part is there. If it has something to be told, that is due now."""
    # A site still reports for some moments after it has said that it shuts down.
    has_returned = part.left_at is not None and now > part.left_at + LEAVING
    if part.lost_at is not None or has_returned:
        part.left_at = None
        unreconciled(part.deployment)
        record(
            part.deployment, EventKind.RECOVERY, f"{get_site_name(part.site)} reports again", site=part.site
        )
        announce(part.deployment)
    waits = part.behind or part.state == PartState.REVERTING
    if waits and (part.tries or part.lost_at):
        part_wake(part)
    part.heard_at, part.lost_at, part.tries, part.trouble = now, None, 0, ""
    part.next_at = now if waits else lease_of(part).asked_next(now)
    part.save(update_fields=["heard_at", "lost_at", "left_at", "tries", "trouble", "next_at"])


def report_take(part: Part, report: JobState, now: datetime) -> None:
    """Copy a report into the rows of this site, unless a newer one is known."""
    if report.sequence > part.sequence:
        _take_generation(part, report)
        _take_instances(part, report, now)
        if part.deployment.has_subnet and reports_take(part, report.network or ()):
            unreconciled(part.deployment)
    part_heard(part, now)


def _take_generation(part: Part, report: JobState) -> None:
    part.sequence = report.sequence
    part.whole = part.whole and report.generation is None
    if report.generation is not None and report.generation > part.generation:
        # This site was restored from a backup, and counts on from there.
        part.generation = report.generation + 1
        part_wake(part)
    elif report.generation is not None and report.generation != part.observed_generation:
        part.observed_generation = report.generation
        unreconciled(part.deployment)
        if not part.behind:
            part.state = state_when_confirmed(PartState(part.state))
    part.save(update_fields=["sequence", "whole", "generation", "observed_generation", "state"])


def _take_instances(part: Part, report: JobState, now: datetime) -> None:
    over = Q(desired=Desired.RETIRE, status__in=ALLOCATION_TERMINAL) & ~Q(reason=Cause.UNCONFIRMED)
    rows = {
        (row.name, row.round): row
        for row in instances_of(part).exclude(over).select_related("node").defer("spec")
    }
    names = {name for name, _ in rows}
    started, changed, ended, strays = [], False, False, False
    job = JobReport(report.status, report.reason, report.lease_over)
    for one in report.instances():
        row = rows.pop((one.name, part.epoch if one.round is None else one.round), None)
        if row and _open_to(part, row, one) and (observed := believed(_known(part, row, one), one, job, now)):
            _node_reported(row.node, one.node_lost, now)
            before = row.started_at, row.ended_at
            changed |= _taken(part.deployment, row, observed)
            if one.interruption and not row.interruption:
                mark_interrupted(part.deployment, [row], one.interruption)
                changed = True
            if one.round is not None and row.status not in ALLOCATION_TERMINAL:
                changed |= _ports_taken(row, one, now) | _way_taken(row, one, names)
            started += [row] if row.started_at not in (None, before[0]) else []
            ended |= row.ended_at != before[1]
        wanted_here = row is not None and wish_sent(Desired(row.desired), row.status) in states.WANTED
        strays |= one.wanted and not one.observed.ended and not wanted_here
    if report.generation == part.observed_generation:
        unended = (row for row in rows.values() if row.status not in ALLOCATION_TERMINAL)
        if absent := [row.pk for row in unended if row.generation <= part.observed_generation]:
            gone(Allocation.objects.filter(pk__in=absent), now)
            changed = True
    if report.metered:
        spans_take(part, report.metered, now)
    elif changed and report.metered is None:
        spans_infer(part, now)
    if strays and not part.behind:
        # The site takes this generation for another one, as after a restored backup.
        part.generation += 1
        part.save(update_fields=["generation"])
        part_wake(part)
    if started or ended:
        volumes_mounted_there(started, now)
        enqueue_on_commit(COMPARE, part.site, queue=NETWORK_QUEUE)
    if changed:
        unreconciled(part.deployment)
        announce(part.deployment)
        if far_dependencies(ensemble_in(part.deployment.version_id)):
            group_goes_on(part.deployment_id)


def _open_to(part: Part, row: Allocation, one: InstanceReport) -> bool:
    """Say whether a report may change an instance. An ended one runs again if a message to its inbox has started it."""
    if row.status not in ALLOCATION_TERMINAL or row.reason == Cause.UNCONFIRMED:
        return True
    if part.state != PartState.ALLOCATED or part.deployment.stopping or one.observed.attempt <= row.attempt:
        return False
    if not one.observed.ended:
        row.desired = Desired.RUN
        Allocation.objects.filter(pk=row.pk).update(desired=Desired.RUN)
    return not one.observed.ended


def gone(rows: QuerySet[Allocation], now: datetime) -> None:
    """Write off instances that their site does not have. One that was to start there may get another place."""
    rows.filter(status=Status.PENDING).update(leased=True)
    allocations_write_off(rows.filter(desired__in=states.UNWANTED), Cause.STOPPED, "stopped", now)
    allocations_write_off(rows, Cause.STOPPED_THERE, "its site no longer has it", now)


def _known(part: Part, row: Allocation, report: InstanceReport) -> Known:
    serves = row.current and row.desired == Desired.RUN and not row.leased
    return Known(
        desired=Desired(row.desired),
        desired_attempt=row.desired_attempt,
        confirmed=row.generation <= part.observed_generation,
        status=row.status,
        attempt=row.attempt,
        reason=row.reason,
        up_at=row.up_at,
        can_pause=serves and wanted_in(row.version_id)[row.name].bound_to_machine,
        may_run_again=report.interruption is not Interruption.SITE_OFFLINE or _has_retries_left(row, report),
    )


def _has_retries_left(row: Allocation, report: InstanceReport) -> bool:
    evicted = Allocation.objects.filter(
        deployment=row.deployment_id, name=row.name, interruption__in=EVICTIONS
    )
    return may_run_again(wanted_in(row.version_id)[row.name].spec, report.observed.attempt - evicted.count())


def _node_reported(node: Node, lost: bool, now: datetime) -> None:
    """Note that the provider has lost one of its nodes or has it back; in between, the state of its part is unknown."""
    known = Node.known.filter(pk=node.pk, lost_at__isnull=lost).exclude(site="")
    if lost != (node.lost_at is not None) and known.update(lost_at=now if lost else None):
        (note_node_lost if lost else note_node_back)(node)


def _taken(deployment: Deployment, row: Allocation, observed: Observed) -> bool:
    values = observed.columns()
    if all(getattr(row, name) == value for name, value in values.items()):
        return False
    before = row.status, row.attempt
    known = row.notices.splitlines()
    for line in (line for line in observed.notices.splitlines()[-NOTICES_MAX:] if line not in known):
        record(deployment, EventKind.NOTICE, f"{row}: {line}", allocation=row)
    if observed.must_leave and not row.must_leave:
        record(
            deployment, EventKind.NOTICE, f"{row}: {observed.must_leave}", allocation=row, news=News.EVICTED
        )
    ending = {"desired_attempt": 0, "end_reported_at": timezone.now()} if observed.ended else {}
    Allocation.objects.filter(pk=row.pk).update(**values, **ending)
    for name, value in values.items():
        setattr(row, name, value)
    if row.status != before[0] and observed.ended:
        enqueue_on_commit(KEEP_LOG, row.pk, queue=NETWORK_QUEUE)
    if (row.status, row.attempt) != before:
        if before == (Status.RUNNING, row.attempt) and row.reason == Cause.START_FAILED:
            retract_start(row)
        data = {"status": row.status, "cause": row.reason, "exit_code": row.exit_code}
        # An attempt that is followed by another one is reported as pending, with the cause of its end.
        again = row.status == Status.PENDING and row.reason in CRASHES
        has_failed = row.status == Status.FAILED and row.reason != Cause.EVICTED
        news = News.CRASH if again or has_failed else None
        record(deployment, EventKind.ALLOCATION, _sentence(row), allocation=row, actor="", news=news, **data)
    return True


def _ports_taken(row: Allocation, one: InstanceReport, now: datetime) -> bool:
    """Store the ports that the site has given. A commit with others than the ensemble asks for is not kept."""
    rows = Allocation.objects.filter(pk=row.pk)
    try:
        ports, host = ports_of(row, one.ports), one.host or row.host
    except (LookupError, ValueError):
        if row.desired == Desired.HOLD:
            allocations_write_off(
                rows, Cause.REFUSED, "its answer cannot be used: the ports do not match", now
            )
        return row.desired == Desired.HOLD
    return (ports, host) != (row.ports, row.host) and bool(rows.update(ports=ports, host=host))


def _way_taken(row: Allocation, one: InstanceReport, names: set[str]) -> bool:
    """Store what the site has found in the way of an instance. It has no say about `names` that it does not run."""
    in_way = sorted(names.intersection(one.in_way))
    rows = Allocation.objects.filter(pk=row.pk)
    return (in_way, one.gap) != (row.in_way, row.gap) and bool(rows.update(in_way=in_way, gap=one.gap))


def ports_of(row: Allocation, public: Iterable[int]) -> list[GivenPort]:
    """Return the ports of an instance with these public numbers; raise LookupError or ValueError if they do not fit."""
    return ports_given(ensemble_in(row.version_id).nodes[row.ensemble_node], row.name, public)


def _sentence(row: Allocation) -> str:
    where = f" on {row.node.name}"
    if row.status == Status.RUNNING:
        return f"{row} started{where}{after_failures(row.early_ends)}"
    if row.status == Status.FAILED:
        return failed(f"{row}{where}", row.reason, row.detail)
    if row.status == Status.PENDING:
        return f"{row}{where}: {row.progress or 'waits'}"
    return f"{row} {row.status}{where}"
