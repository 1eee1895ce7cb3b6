"""The status of a deployment. It is derived here, and nowhere else."""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from datetime import datetime
from enum import Enum

from capabilities.rules.statements import PlainText, Statement
from deployments.engine.facts import DeploymentFacts, RoundWon
from deployments.engine.plan import list_machine_names, list_service_names
from deployments.engine.rules import standby, wording
from deployments.engine.rules.parts import is_part_end_awaited
from deployments.engine.rules.phases import WAITING, Phase
from deployments.engine.rules.startup import has_unconfirmed_commit
from deployments.engine.subjects import Instance
from deployments.remote.rules import DEFAULT_LEASE, explain_wait
from deployments.rules.failures import STOPPED_BY_OTHERS, Cause
from deployments.rules.reasons import ReasonLine
from deployments.rules.states import TERMINAL, AllocationStatus, Desired, Status
from deployments.statements.absences import SiteAgreementEnded
from deployments.statements.lists import combine_reasons
from deployments.statements.pauses import DeploymentPaused, FetchingResults, ResultsOutOfReach
from deployments.statements.placement import LookingAgain, PlacingAgain
from deployments.statements.status import (
    EverythingFinished,
    EverythingStarted,
    EverythingStopped,
    EverythingUp,
    FormerVersionKept,
    NotUp,
    OnlyStandbyLeft,
    PartlyStartedAgain,
    ReservingCapacity,
    RollbackIncomplete,
    SomeServicesFailed,
    Starting,
    Stopping,
    StopUnconfirmed,
    WaitingForFormerServices,
    WaitingForNetwork,
    Waking,
)
from deployments.statements.updates import UpdateWaits


class StoredReason(Enum):
    """Stands for the reason that a deployment already has."""

    KEEP = "keep"


@dataclass(frozen=True, slots=True)
class DerivedStatus:
    """A status and its reason. `news` is the timeline event for a change. `reasons=None` keeps the stored checks."""

    status: Status
    news: Statement
    reason: Statement | StoredReason | None = StoredReason.KEEP
    reasons: tuple[ReasonLine, ...] | None = None
    started: bool = False  # everything has started, so the deadline is met
    waits_for_machine: bool = False


def derive_deployment_status(
    facts: DeploymentFacts, now: datetime
) -> tuple[DeploymentFacts, Statement | None]:
    """Return the facts with their derived status, and the timeline event if the status changes."""
    if facts.desired is Desired.STOP:
        derived = _derive_stopping_status(facts, now)
    else:
        derived = (
            _derive_updating_status(facts.primaries, now)
            or _derive_paused_status(facts.primaries, now)
            or _derive_placing_status(facts.primaries, now)
            or _derive_status_with_standbys(facts, now)
        )
    expected = replace(
        facts,
        reason=facts.reason if derived.reason is StoredReason.KEEP else derived.reason,
        reasons=facts.reasons if derived.reasons is None else derived.reasons,
        running_at=facts.running_at or (now if derived.started else None),
        waits_for_machine=derived.waits_for_machine,
        ended=derived.status in TERMINAL,
    )
    if derived.status is not facts.status:
        return replace(expected, status=derived.status, changed_at=now, queued=False), derived.news
    if expected == facts:
        return facts, None  # the same object, because `StepPlan.empty` compares by identity
    return expected, None


def _derive_stopping_status(facts: DeploymentFacts, now: datetime) -> DerivedStatus:
    if facts.status is Status.SHUTTING_DOWN:
        must_wait = any(is_part_end_awaited(part, now) for part in facts.parts.values())
    else:
        must_wait = not facts.failure  # API clients see ShuttingDown even if nothing was running
    if facts.live or must_wait:
        if facts.failure:
            return DerivedStatus(Status.SHUTTING_DOWN, Stopping(facts.failure), facts.failure)
        if facts.queued:  # the reasons for waiting no longer apply
            return DerivedStatus(Status.SHUTTING_DOWN, Stopping(), reason=None, reasons=())
        return DerivedStatus(Status.SHUTTING_DOWN, Stopping())
    if facts.failure:
        return DerivedStatus(Status.FAILED, facts.failure, facts.failure)
    unconfirmed = (instance for instance in facts.instances if instance.cause == Cause.UNCONFIRMED)
    hosts = sorted({wording.format_host_name(facts, instance) for instance in unconfirmed})
    news = StopUnconfirmed(tuple(hosts)) if hosts else EverythingStopped()
    return DerivedStatus(Status.COMPLETED, news, None)


def _derive_updating_status(facts: DeploymentFacts, now: datetime) -> DerivedStatus | None:
    if facts.update is None:
        return None
    progress = wording.explain_update_progress(facts.update)
    if not facts.missing:
        obstacle = _explain_due_checkpoint(facts, now)
        reason = UpdateWaits(progress, obstacle) if obstacle else progress
        return DerivedStatus(Status.UPDATING, progress, reason=reason, reasons=())
    if facts.reasons:  # keep the explanation of why an allocation cannot be placed
        return DerivedStatus(Status.UPDATING, progress)
    return DerivedStatus(Status.UPDATING, progress, reason=progress)


def _derive_paused_status(facts: DeploymentFacts, now: datetime) -> DerivedStatus | None:
    """Return the status while a job waits to be resumed by its provider, or None if no job does."""
    if not facts.awaiting_resume:
        return None
    job = facts.awaiting_resume[0]
    if absence := facts.find_absence(job):
        reason = explain_wait(job.machine.name, absence, now)
    else:
        reason = wording.explain_paused_job(job)
    news = _build_paused_news(facts.awaiting_resume)
    return DerivedStatus(Status.UPDATING, news, reason, (), waits_for_machine=not facts.live)


def _build_paused_news(paused: Sequence[Instance]) -> Statement:
    cause = wording.find_displacement_cause(paused[0])
    return DeploymentPaused(list_service_names(paused), list_machine_names(paused), cause)


def _derive_placing_status(facts: DeploymentFacts, now: datetime) -> DerivedStatus | None:
    """Return the status while an allocation is being placed, or None if all are placed."""
    held = list(facts.list_in_phase(Phase.HELD))
    if not facts.launching:
        held += (
            instance
            for instance in facts.list_in_phase(*WAITING)
            if facts.current.get(instance.name, instance).retired
        )
    unconfirmed = has_unconfirmed_commit(facts)
    if not (facts.missing or held or unconfirmed):
        return None
    dispatched = (
        instance
        for instance in facts.instances
        if instance.desired is Desired.RUN and not (unconfirmed or facts.asleep)
    )
    if not facts.launching or any(instance.active or facts.job is None for instance in dispatched):
        nodes = dict.fromkeys(
            (*facts.list_ensemble_nodes(facts.missing), *(instance.node for instance in held))
        )
        if facts.returning:
            news = _build_paused_news(tuple(facts.returning.values()))
            return DerivedStatus(Status.UPDATING, news, waits_for_machine=not facts.live)
        interrupted = not facts.live and any(instance.interruption for instance in facts.current.values())
        reason = _explain_due_checkpoint(facts, now) or StoredReason.KEEP
        return DerivedStatus(
            Status.UPDATING, PlacingAgain(tuple(nodes)), reason, waits_for_machine=interrupted
        )
    if facts.status is Status.PROVISIONING and not facts.missing:
        return None  # its instances were on standby, and the status must not return to Committing
    winners = facts.bidding.machines.values() if isinstance(facts.bidding, RoundWon) else ()
    if facts.status is Status.PROVISIONING or not (winners or held or unconfirmed):
        return DerivedStatus(Status.PREPARING, facts.reason or (Waking() if facts.asleep else LookingAgain()))
    machine_names = {machine.name for machine in winners} or {
        instance.machine.name for instance in facts.live
    }
    network_wait = WaitingForNetwork(facts.unlinked) if facts.unlinked else None
    return DerivedStatus(Status.COMMITTING, ReservingCapacity(tuple(sorted(machine_names))), network_wait, ())


def _explain_due_checkpoint(facts: DeploymentFacts, now: datetime) -> Statement | None:
    """Return why a retired job does not continue on another machine yet, or None if that is not for its results."""
    for job in facts.current.values():
        if not (job.retired and (job.checkpoint_due or facts.may_be_resumed(job))):
            continue
        if job.checkpoint_problem:
            return ResultsOutOfReach(PlainText(job.checkpoint_problem), facts.id)
        if (absence := facts.find_absence(job)) and job.cause != Cause.ABANDONED:
            return ResultsOutOfReach(explain_wait(job.machine.name, absence, now), facts.id)
        return FetchingResults(job.name, job.machine.name)
    return None


def _add_offline_machines(facts: DeploymentFacts, derived: DerivedStatus, now: datetime) -> DerivedStatus:
    """Add the offline machines to the reason of a status. Instances that will be placed elsewhere do not count."""
    if derived.status not in (Status.RUNNING, Status.UPDATING):
        return derived
    wait_reasons: list[Statement] = []
    for instance in facts.live:
        absence = facts.find_absence(instance)
        will_relocate = instance.leased or (instance.fenced and instance.machine.lost_at)
        if (part := facts.parts.get(instance.site)) and part.has_ended_agreement:
            # It is written off only once it must have stopped there, but it must not look alive until then.
            wait_reasons.append(SiteAgreementEnded(part.name, by_other_site=True))
        elif absence and not will_relocate:
            may_run = instance.status is AllocationStatus.RUNNING
            wait_reasons.append(explain_wait(instance.machine.name, absence, now, may_run=may_run))
    if not wait_reasons:
        return derived
    reason = combine_reasons(*wait_reasons, None if derived.reason is StoredReason.KEEP else derived.reason)
    is_waiting = len(wait_reasons) == len(facts.live)
    return replace(
        derived, news=reason if is_waiting else derived.news, reason=reason, waits_for_machine=is_waiting
    )


def _derive_status_with_standbys(facts: DeploymentFacts, now: datetime) -> DerivedStatus:
    """Return the status of a placed deployment, naming missing standbys. It is not final while a standby is live."""
    derived = _add_offline_machines(facts.primaries, _derive_placed_status(facts.primaries, now), now)
    if derived.status in TERMINAL and facts.live:
        return DerivedStatus(Status.RUNNING if facts.status in TERMINAL else facts.status, OnlyStandbyLeft())
    if derived.status is not Status.RUNNING or derived.started or not facts.redundant:
        return derived
    if not (missing := standby.count_missing_standbys(facts)):
        return replace(derived, reasons=())
    shortage = wording.explain_missing_standbys(missing, facts.reasons)
    reason = combine_reasons(derived.reason, shortage) if isinstance(derived.reason, Statement) else shortage
    return replace(derived, reason=reason, reasons=None)


def _derive_placed_status(facts: DeploymentFacts, now: datetime) -> DerivedStatus:
    """Return the status once all allocations are placed."""
    crash_looping = facts.trouble.restless
    problem = facts.trouble.reason
    # A version that replaces nothing ends its update at once, also before anything has started.
    if facts.launching or facts.status in (Status.UPDATING, Status.COMMITTING):
        # API clients see Provisioning even if the first report says that everything runs.
        if facts.status is Status.COMMITTING or _is_starting(facts, now):
            return _derive_starting_status(facts)
        if facts.launching and crash_looping:
            return DerivedStatus(Status.PROVISIONING, Starting(), problem, started=True)
        up = EverythingStarted(len(facts.current)) if facts.launching else EverythingUp()
        return DerivedStatus(Status.RUNNING, _count_failures(facts) or up, None, (), started=True)
    if not facts.live:
        return _derive_final_status(facts)
    if crash_looping and problem:
        return DerivedStatus(Status.PROVISIONING, NotUp(problem), problem)
    news = PartlyStartedAgain() if facts.status in TERMINAL else EverythingUp()
    return DerivedStatus(
        Status.RUNNING,
        _count_failures(facts) or news,
        problem or _explain_failed_preparation(facts) or _explain_failed_rollback(facts),
    )


def _derive_starting_status(facts: DeploymentFacts) -> DerivedStatus:
    status = Status.PROVISIONING if facts.launching else Status.UPDATING
    news = Starting(is_again=facts.status in TERMINAL)
    replaced = [instance for instance in facts.list_in_phase(Phase.RETIRING) if not instance.current]
    if replaced and not facts.launching:
        return DerivedStatus(status, news, WaitingForFormerServices(list_service_names(replaced)))
    if facts.status is Status.COMMITTING:  # the reason of the commit no longer applies
        return DerivedStatus(status, news, reason=None)
    return DerivedStatus(status, news)


def _count_failures(facts: DeploymentFacts) -> Statement | None:
    """Return how many allocations have failed, or None. The status passes through Running even if none could start."""
    failed = sum(instance.status is AllocationStatus.FAILED for instance in facts.current.values())
    return SomeServicesFailed(failed, len(facts.current)) if failed else None


def _is_starting(facts: DeploymentFacts, now: datetime) -> bool:
    """Return whether the deployment still waits for an instance to become ready."""
    tolerated = facts.unwaited.kept if now > facts.deadline_at else facts.unwaited.unhealthy
    # After a failed preparation, the other new instances may stand by until there is another version.
    preparation_failed = bool(_explain_failed_preparation(facts))
    for instance in facts.live:
        if instance.new and preparation_failed:
            continue
        if instance.retired or (not instance.ready and instance.name not in tolerated):
            return True
    # The lease of a site that has not reported lately may be over.
    parts = (facts.parts[instance.site] for instance in facts.live if instance.site)
    return facts.launching and any(now - part.heard_at > (DEFAULT_LEASE + part.slack) / 2 for part in parts)


def _explain_failed_preparation(facts: DeploymentFacts) -> Statement | None:
    """Return why a successor does not take over, or None."""
    for instance in facts.instances:
        if instance.desired is Desired.STANDBY and not instance.live:
            return FormerVersionKept(wording.explain_failure(instance))
    return None


def _explain_failed_rollback(facts: DeploymentFacts) -> Statement | None:
    """Return which instances a failed rollback has left at another version, or None."""
    return RollbackIncomplete(tuple(sorted(facts.held_back))) if facts.held_back else None


def _derive_final_status(facts: DeploymentFacts) -> DerivedStatus:
    """Return the status of a deployment whose instances have all ended by themselves."""
    failed = [
        instance
        for instance in facts.instances
        if instance.status is AllocationStatus.FAILED and not instance.retired
    ]
    if not failed:
        return DerivedStatus(Status.COMPLETED, EverythingFinished(), None)
    # The reason decides what people see, so a lender's stop must not hide a real failure.
    reason = wording.explain_failure(min(failed, key=lambda instance: instance.cause in STOPPED_BY_OTHERS))
    return DerivedStatus(Status.FAILED, reason, reason, wording.build_failure_reasons(facts, failed))
