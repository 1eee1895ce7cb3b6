"""Builds the statements and failed checks that the rules attach to their actions."""

from collections.abc import Iterable, Mapping, Sequence

from capabilities.config.numbers import NUMBERS
from capabilities.rules.product import DMS
from capabilities.rules.statements import Statement
from deployments.engine.facts import DeploymentFacts
from deployments.engine.plan import (
    Evict,
    Retire,
    list_machine_names,
    list_service_names,
)
from deployments.engine.subjects import Instance, MachineFacts, UpdateFacts
from deployments.rules.failures import (
    PLACE_LOST,
    Cause,
    build_failure_reason,
)
from deployments.rules.progress import Progress, ProgressKind
from deployments.rules.reasons import ReasonLine, fill_reason_fields
from deployments.rules.states import (
    EVICTIONS,
    AllocationStatus,
    Desired,
    HealthState,
    Interruption,
    Status,
    UpdateState,
)
from deployments.statements.failures import EndedWithAgreement, ServiceFailed, StoppedByLender
from deployments.statements.pauses import (
    Continuation,
    MachineBeingDrained,
    MachineReclaimed,
    PausedUntilResumed,
    ServicesPaused,
)
from deployments.statements.placement import build_failed_check
from deployments.statements.replacement import ContainerFilesLost, ServicesRetired
from deployments.statements.status import FailingHealthCheck
from deployments.statements.steps import StandbyCount, StandbysMissing, UnreadyService
from deployments.statements.updates import (
    EndedOnTrial,
    GoingBack,
    Moving,
    SuccessorCompleted,
    UpdatePaused,
    Updating,
)
from node.machines.rules.instances import to_instance_id

MORE_TIME_HINT = "give it more time (--deadline)"


def explain_reclaim(machine: MachineFacts) -> Statement:
    """Return why guests leave a machine."""
    return machine.reclaim_reason or MachineReclaimed(machine.name)


def explain_standby_refusal(machine: MachineFacts) -> Statement | None:
    """Return why a machine keeps no standby, or None."""
    if machine.reclaimed:
        return explain_reclaim(machine)
    return MachineBeingDrained(machine.name) if machine.draining else None


def explain_missing_standbys(
    missing: Mapping[str, tuple[int, int]], lines: Sequence[ReasonLine]
) -> Statement:
    """Return which ensemble nodes lack standbys, with the first reason."""
    counts = tuple(StandbyCount(node, existing, needed) for node, (existing, needed) in missing.items())
    return StandbysMissing(counts, build_failed_check(lines[0]) if lines else None)


def build_no_machine_reason(node: str) -> ReasonLine:
    """Return the reason of a standby for which no machine is left to ask."""
    hint = f"add a machine or join a site, or lower nodes.{node}.redundancy"
    return fill_reason_fields(
        {"subject": node, "check": "standby", "message": "no other machine bids", "hint": hint}
    )


def format_host_name(facts: DeploymentFacts, instance: Instance) -> str:
    """Return the name of the site that runs an instance, or that of its node on this site."""
    return facts.parts[instance.site].name if instance.site else instance.machine.name


def explain_failure(instance: Instance) -> Statement:
    """Return that an instance has failed, and why."""
    if instance.cause == Cause.STOPPED_THERE:
        return StoppedByLender(instance.name, instance.machine.name, instance.detail)
    if instance.cause == Cause.AGREEMENT_ENDED:
        return EndedWithAgreement(instance.name, instance.machine.name, instance.detail)
    return ServiceFailed(instance.name, instance.end_cause)


def explain_trial_failure(instance: Instance) -> Statement:
    """Return why an instance on trial has failed."""
    if instance.status is AllocationStatus.COMPLETED:
        return SuccessorCompleted(instance.name)
    if not instance.live:
        return explain_failure(instance)
    if instance.health == HealthState.UNHEALTHY:
        return FailingHealthCheck(instance.name, instance.health_detail)
    end_count = instance.early_ends if instance.early_ends >= NUMBERS.update_early_ends_max else None
    return EndedOnTrial(instance.name, end_count, instance.end_cause if instance.cause else None)


def explain_update_progress(update: UpdateFacts) -> Statement:
    """Return what an update is doing."""
    if (move := update.move) is not None:
        origins = tuple(dict.fromkeys(machine.name for machine in move.origins.values()))
        return Moving(origins, update.back, update.reason if update.back else None, move.trouble)
    if update.back:
        return GoingBack(update.previous, update.reason)
    if update.state is UpdateState.ROLLING:
        return Updating(update.number)
    return UpdatePaused(update.number, update.reason)


def build_failure_reasons(facts: DeploymentFacts, instances: Iterable[Instance]) -> tuple[ReasonLine, ...]:
    """Return the failures of instances as reasons."""
    return tuple(
        build_failure_reason(
            subject=str(instance),
            peer=instance.machine.name,
            deployment=facts.id,
            cause=instance.cause,
            detail=instance.detail,
            exit_code=instance.exit_code,
            instance=to_instance_id(instance.key).partition("_")[2] if facts.update else "",
            resources=wanted.spec.resources if (wanted := facts.version.get(instance.name)) else None,
            series=facts.series,
            largest_offer=facts.largest_offer,
        )
        for instance in instances
    )


def build_deadline_reasons(facts: DeploymentFacts) -> tuple[ReasonLine, ...]:
    """Return a line for each step that was not complete at the deadline, with its progress."""
    allowed_s = facts.patience_s
    if facts.status is Status.PROVISIONING:
        return tuple(
            build_unready_reason(facts, instance, allowed_s)
            for instance in facts.active
            if not instance.ready
        )
    subject = "a bid" if facts.status is Status.PREPARING else "the commit"
    missing = "a bid" if facts.status is Status.PREPARING else "the reservation"
    fields = {"subject": subject, "check": "deadline", "message": f"{missing} was still missing"}
    return (
        fill_reason_fields(
            fields
            | {"needed": _format_time_limit(allowed_s), "available": "none yet", "hint": MORE_TIME_HINT}
        ),
    )


def list_unready_services(facts: DeploymentFacts) -> tuple[UnreadyService, ...]:
    """Return the services that a starting deployment still waits for, with their progress."""
    if facts.status is not Status.PROVISIONING:
        return ()
    return tuple(
        UnreadyService(
            instance.name,
            build_unready_reason(facts, instance, 0)["available"],
            stalled_s=facts.patience_s if _is_at_work(instance) else 0.0,
        )
        for instance in facts.active
        if not instance.ready
    )


def _is_at_work(instance: Instance) -> bool:
    """Say whether an instance is in a step of its start, such as a pull. At a deadline, that step stands still."""
    progress = Progress(instance.progress, instance.progress_kind)
    is_first_try = instance.status is AllocationStatus.PENDING and not instance.early_ends
    return is_first_try and bool(progress.text) and progress.is_work


def _format_time_limit(allowed_s: float) -> str:
    return f"progress within {allowed_s:g} s"


def build_unready_reason(facts: DeploymentFacts, instance: Instance, allowed_s: float) -> ReasonLine:
    """Return a reason that describes the progress of an instance that has missed a deadline."""
    check = "deadline"
    if _is_at_work(instance):
        state = instance.progress
        message = f"{instance.name} had not started, and made no progress for {allowed_s:g} s: {state}"
        hint = f"check the connection and the disk of {instance.machine.name}, or {MORE_TIME_HINT}"
    elif instance.status is AllocationStatus.PENDING:
        state = _describe_pending_state(instance)
        message = f"{instance.name} had not started: {state}"
        hint = f"{MORE_TIME_HINT}, or see what it waits for: {DMS} show {facts.id[:8]}"
        if instance.progress_kind is ProgressKind.BLOCKED:
            state = "blocked"
            hint = f"fix what it waits for, and then run {DMS} start {facts.id[:8]}"
    elif instance.awaited_to_end:
        state = "still running"
        hint = f"see its log, or {MORE_TIME_HINT}"
        message = f"{instance.name} had not completed, and others wait for it (ready_when: completed)"
    elif instance.health == HealthState.NONE:
        state = instance.progress or "not up"
        hint = f"see its log, or {MORE_TIME_HINT}"
        message = f"{instance.name} had started, but was not up"
        if instance.progress:
            message += f": {instance.progress}"
    else:
        check = "health"
        state = f"not healthy: {instance.health_detail or 'not checked yet'}"
        message = f"{instance.name} had started, but was {state}"
        hint = f"see its log and its healthcheck, or {MORE_TIME_HINT}"
    return fill_reason_fields(
        {
            "needed": _format_time_limit(allowed_s),
            "subject": str(instance),
            "peer": instance.machine.name,
            "check": check,
            "message": message,
            "available": state,
            "hint": hint,
        }
    )


def _describe_pending_state(instance: Instance) -> str:
    if instance.progress:
        return instance.progress
    if instance.desired is Desired.STANDBY and not instance.prepared:
        return "preparing"
    if instance.begun or instance.site:
        return "starting"
    return "waiting for others"


def find_displacement_cause(instance: Instance, interruption: Interruption | None = None) -> Cause | None:
    """Return what has made an instance leave its machine, or None if the machine is not the reason."""
    interruption = interruption or instance.interruption
    if interruption is Interruption.SITE_OFFLINE:
        return Cause.SITE_OFFLINE
    if interruption in EVICTIONS or instance.machine.reclaimed:
        return Cause.EVICTED
    return Cause(instance.cause) if instance.cause in PLACE_LOST and not instance.live else None


def build_pause_event(facts: DeploymentFacts, action: Evict) -> Statement:
    """Return the event that instances are paused."""
    first = action.instances[0]
    continuation = Continuation.SAME_MACHINE if first.bound_to_machine else Continuation.ANYWHERE
    return ServicesPaused(
        list_service_names(action.instances),
        list_machine_names(action.instances),
        action.reason,
        find_displacement_cause(first, action.interruption),
        facts.id,
        continuation if facts.job is None else None,
    )


def build_retirement_event(action: Retire) -> Statement:
    """Return the event that instances are retired."""
    causes = (find_displacement_cause(instance, action.interruption) for instance in action.instances)
    return ServicesRetired(
        list_service_names(action.instances),
        list_machine_names(action.instances),
        action.reason,
        next(filter(None, causes), None),
        is_standby=action.instances[0].spare,
    )


def explain_paused_job(instance: Instance) -> Statement:
    """Return why a job that its provider will resume does not run."""
    return PausedUntilResumed(instance.name, instance.machine.name, instance.pause_reason)


def find_lost_files_warning(facts: DeploymentFacts, action: Retire) -> Statement | None:
    """Return a warning about kept containers that are removed although their version is unchanged, or None."""
    losing = [
        instance
        for instance in action.instances
        if instance.current
        and instance.begun
        and (desired := facts.version.get(instance.name))
        and desired.hash == instance.hash
        and desired.spec.workload.keep_container
    ]
    if not losing or facts.job is not None:
        return None
    return ContainerFilesLost(list_service_names(losing))
