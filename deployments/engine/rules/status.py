"""The status of a deployment. It is derived here, and nowhere else."""

from __future__ import annotations

from dataclasses import dataclass, replace
from datetime import datetime

from deployments.engine.facts import DeploymentFacts, RoundWon
from deployments.engine.plan import format_instance_names
from deployments.engine.rules import standby, wording
from deployments.engine.rules.parts import is_part_end_awaited
from deployments.engine.rules.phases import WAITING, Phase
from deployments.engine.rules.startup import has_unconfirmed_commit
from deployments.remote.rules.leases import DEFAULT_LEASE
from deployments.remote.rules.offline import describe_wait
from deployments.rules.failures import Cause
from deployments.rules.reasons import ReasonLine
from deployments.rules.states import TERMINAL, AllocationStatus, Desired, Status
from node.pages.rules.formats import format_count


@dataclass(frozen=True, slots=True)
class DerivedStatus:
    """A status, the sentence for the timeline if it is new, and its reason. None keeps what is there."""

    status: Status
    news: str
    reason: str | None = None
    reasons: tuple[ReasonLine, ...] | None = None
    started: bool = False  # everything has started, so the deadline is met
    waits_for_machine: bool = False


def derive_deployment_status(facts: DeploymentFacts, now: datetime) -> tuple[DeploymentFacts, str]:
    """Return the facts with the status that follows from them, and the sentence for the timeline if it changes."""
    if facts.desired is Desired.STOP:
        new = _derive_stopping_status(facts, now)
    else:
        new = (
            _derive_updating_status(facts.primaries)
            or _derive_placing_status(facts.primaries)
            or _derive_status_with_standbys(facts, now)
        )
    expected = replace(
        facts,
        reason=facts.reason if new.reason is None else new.reason,
        reasons=facts.reasons if new.reasons is None else new.reasons,
        running_at=facts.running_at or (now if new.started else None),
        waits_for_machine=new.waits_for_machine,
        ended=new.status in TERMINAL,
    )
    if new.status is not facts.status:
        return replace(expected, status=new.status, changed_at=now, queued=False), new.news
    return facts if expected == facts else expected, ""


def _derive_stopping_status(facts: DeploymentFacts, now: datetime) -> DerivedStatus:
    if facts.status is Status.SHUTTING_DOWN:
        waits = any(is_part_end_awaited(part, now) for part in facts.parts.values())
    else:
        waits = not facts.failure  # programs see a shutdown, even of nothing
    if facts.live or waits:
        news = f"stopping: {facts.failure}" if facts.failure else "shutting down"
        left_queue = facts.queued and not facts.failure
        reason = facts.failure or ("" if left_queue else None)
        return DerivedStatus(Status.SHUTTING_DOWN, news, reason, () if left_queue else None)
    if facts.failure:
        return DerivedStatus(Status.FAILED, facts.failure, facts.failure)
    names = sorted(
        {
            wording.format_host_name(facts, instance)
            for instance in facts.instances
            if instance.cause == Cause.UNCONFIRMED
        }
    )
    news = f"asked to stop, {', '.join(names)} not reached yet" if names else "everything is stopped"
    return DerivedStatus(Status.COMPLETED, news, "")


def _derive_updating_status(facts: DeploymentFacts) -> DerivedStatus | None:
    if facts.update is None:
        return None
    progress = wording.describe_update_progress(facts.update)
    # While something has no place, the reason says why.
    return DerivedStatus(
        Status.UPDATING,
        progress,
        None if facts.missing and facts.reasons else progress,
        None if facts.missing else (),
    )


def _derive_placing_status(facts: DeploymentFacts) -> DerivedStatus | None:
    """Return the status while something lacks a place; None if everything has one."""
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
    earlier = (
        instance
        for instance in facts.instances
        if instance.desired is Desired.RUN and not (unconfirmed or facts.asleep)
    )
    if not facts.launching or any(instance.active or facts.job is None for instance in earlier):
        nodes = dict.fromkeys(
            (*facts.list_ensemble_nodes(facts.missing), *(instance.node for instance in held))
        )
        if facts.returning:
            news = f"paused: {format_instance_names(facts.returning.values())}"
            return DerivedStatus(Status.UPDATING, news, waits_for_machine=not facts.live)
        waits = not facts.live and any(instance.interruption for instance in facts.current.values())
        news = f"placing {', '.join(nodes)} again"
        return DerivedStatus(Status.UPDATING, news, _describe_due_checkpoint(facts), waits_for_machine=waits)
    if facts.status is Status.PROVISIONING and not facts.missing:
        return None  # its instances have stood by, so it does not go back to Committing
    won = facts.bidding.machines.values() if isinstance(facts.bidding, RoundWon) else ()
    if facts.status is Status.PROVISIONING or not (won or held or unconfirmed):
        return DerivedStatus(
            Status.PREPARING, facts.reason or ("waking" if facts.asleep else "asking for bids again")
        )
    machines = {machine.name for machine in won} or {instance.machine.name for instance in facts.live}
    reason = facts.unlinked and f"waiting for the private network: {facts.unlinked}"
    return DerivedStatus(Status.COMMITTING, f"committing on {', '.join(sorted(machines))}", reason, ())


def _describe_due_checkpoint(facts: DeploymentFacts) -> str | None:
    for instance in facts.due_checkpoints.values():
        return f"fetching the results of {instance} from {instance.machine.name}, to continue with them"
    return None


def _add_offline_machines(facts: DeploymentFacts, derived: DerivedStatus, now: datetime) -> DerivedStatus:
    """Return the status with the offline machines for which it waits. What is placed elsewhere waits for none."""
    if derived.status not in (Status.RUNNING, Status.UPDATING):
        return derived
    waits = [
        describe_wait(instance.machine.name, since, now)
        for instance in facts.live
        if (since := facts.find_offline_time(instance))
        if not (instance.leased or (instance.fenced and instance.machine.lost_at))
    ]
    if not waits:
        return derived
    reason = "; ".join(filter(None, dict.fromkeys([*waits, derived.reason])))
    return replace(derived, reason=reason, waits_for_machine=len(waits) == len(facts.live))


def _derive_status_with_standbys(facts: DeploymentFacts, now: datetime) -> DerivedStatus:
    """Return the status once everything has a place. It does not end before its standbys, and says which it lacks."""
    new = _add_offline_machines(facts.primaries, _derive_placed_status(facts.primaries, now), now)
    if new.status in TERMINAL and facts.live:
        return DerivedStatus(Status.RUNNING if facts.status in TERMINAL else facts.status, "it stands by")
    if new.status is not Status.RUNNING or new.started or not facts.redundant:
        return new
    short = wording.describe_missing_standbys(standby.count_missing_standbys(facts), facts.reasons)
    return replace(new, reason="; ".join(filter(None, (new.reason, short))), reasons=None if short else ())


def _derive_placed_status(facts: DeploymentFacts, now: datetime) -> DerivedStatus:
    """Return the status once everything has a place."""
    restless, problem = facts.trouble.restless, facts.trouble.text
    # A version that replaces nothing ends its update at once, also before anything has started.
    if facts.launching or facts.status in (Status.UPDATING, Status.COMMITTING):
        # Programs see Provisioning even if the first report says that everything runs.
        if facts.status is Status.COMMITTING or _is_starting(facts, now):
            again = facts.status in TERMINAL
            status = Status.PROVISIONING if facts.launching else Status.UPDATING
            leaving = ", ".join(
                str(instance) for instance in facts.list_in_phase(Phase.RETIRING) if not instance.current
            )
            reason = (
                f"waiting for the end of the former {leaving}" if leaving and not facts.launching else None
            )
            if facts.status is Status.COMMITTING:
                reason = reason or ""
            return DerivedStatus(status, "starting again" if again else "provisioning", reason)
        if facts.launching and restless:
            return DerivedStatus(Status.PROVISIONING, "provisioning", problem, started=True)
        started = format_count(len(facts.current), "allocation")
        news = f"{started} started" if facts.launching else "everything is up"
        return DerivedStatus(Status.RUNNING, _describe_failures(facts) or news, "", (), started=True)
    if not facts.live:
        return _derive_final_status(facts)
    if restless:
        return DerivedStatus(Status.PROVISIONING, f"not up: {problem}", problem)
    news = "a part of it starts again" if facts.status in TERMINAL else "everything is up"
    return DerivedStatus(
        Status.RUNNING,
        _describe_failures(facts) or news,
        problem or _describe_failed_preparation(facts) or _describe_failed_rollback(facts),
    )


def _describe_failures(facts: DeploymentFacts) -> str:
    """Return how many allocations have failed, or "". The status passes through Running even if none could start."""
    failed = sum(instance.status is AllocationStatus.FAILED for instance in facts.current.values())
    return f"{failed} of {format_count(len(facts.current), 'allocation')} failed" if failed else ""


def _is_starting(facts: DeploymentFacts, now: datetime) -> bool:
    """Say whether an instance has yet to get ready."""
    tolerated = facts.unwaited.kept if now > facts.deadline_at else facts.unwaited.unhealthy
    # After a failed preparation, the other new instances may stand by until there is another version.
    awaited_instances = (
        (instance for instance in facts.live if not instance.new)
        if _describe_failed_preparation(facts)
        else facts.live
    )
    if any(
        instance.retired or (not instance.ready and instance.name not in tolerated)
        for instance in awaited_instances
    ):
        return True
    # The lease of a site that has not reported lately may be over.
    parts = (facts.parts[instance.site] for instance in facts.live if instance.site)
    return facts.launching and any(now - part.heard_at > (DEFAULT_LEASE + part.slack) / 2 for part in parts)


def _describe_failed_preparation(facts: DeploymentFacts) -> str:
    """Return why a successor does not take over, or ""."""
    failed = (
        instance for instance in facts.instances if instance.desired is Desired.STANDBY and not instance.live
    )
    return next(
        (f"{wording.describe_failure(instance)}; its former version keeps running" for instance in failed), ""
    )


def _describe_failed_rollback(facts: DeploymentFacts) -> str:
    """Return what an update could not take back, or ""."""
    kept = format_instance_names(facts.current[name] for name in sorted(facts.held_back))
    return kept and f"not at the wanted version, because going back has failed: {kept}"


def _derive_final_status(facts: DeploymentFacts) -> DerivedStatus:
    """Return the status of a deployment whose instances have all ended by themselves."""
    failed = [
        instance
        for instance in facts.instances
        if instance.status is AllocationStatus.FAILED and not instance.retired
    ]
    if not failed:
        return DerivedStatus(Status.COMPLETED, "all allocations have completed", "")
    text = wording.describe_failure(failed[0])
    return DerivedStatus(Status.FAILED, text, text, wording.build_failure_reasons(facts, failed))
