"""The status of a deployment. It is derived here, and nowhere else."""

from __future__ import annotations

from dataclasses import dataclass, replace
from datetime import datetime

from deployments.engine.facts import Facts, Won
from deployments.engine.plan import names_of
from deployments.engine.rules import standby, wording
from deployments.engine.rules.parts import awaited
from deployments.engine.rules.phases import WAITING, Phase
from deployments.engine.rules.starting import committing
from deployments.remote.rules.leases import USUAL
from deployments.remote.rules.offline import describe_wait
from deployments.rules.failures import Cause
from deployments.rules.reasons import Line
from deployments.rules.states import TERMINAL, AllocationStatus, Desired, Status
from node.pages.rules.formats import format_count


@dataclass(frozen=True, slots=True)
class Standing:
    """A status, the sentence for the timeline if it is new, and its reason. None keeps what is there."""

    status: Status
    news: str
    reason: str | None = None
    reasons: tuple[Line, ...] | None = None
    started: bool = False  # everything has started, so the deadline is met
    waits_for_machine: bool = False


def with_status(facts: Facts, now: datetime) -> tuple[Facts, str]:
    """Return the facts with the status that follows from them, and the sentence for the timeline if it changes."""
    if facts.desired is Desired.STOP:
        new = _stopping(facts, now)
    else:
        new = _updating(facts.primaries) or _placing(facts.primaries) or _with_standbys(facts, now)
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


def _stopping(facts: Facts, now: datetime) -> Standing:
    if facts.status is Status.SHUTTING_DOWN:
        waits = any(awaited(part, now) for part in facts.parts.values())
    else:
        waits = not facts.failure  # programs see a shutdown, even of nothing
    if facts.live or waits:
        news = f"stopping: {facts.failure}" if facts.failure else "shutting down"
        left_queue = facts.queued and not facts.failure
        reason = facts.failure or ("" if left_queue else None)
        return Standing(Status.SHUTTING_DOWN, news, reason, () if left_queue else None)
    if facts.failure:
        return Standing(Status.FAILED, facts.failure, facts.failure)
    names = sorted(
        {wording.place_of(facts, one) for one in facts.instances if one.cause == Cause.UNCONFIRMED}
    )
    news = f"asked to stop, {', '.join(names)} not reached yet" if names else "everything is stopped"
    return Standing(Status.COMPLETED, news, "")


def _updating(facts: Facts) -> Standing | None:
    if facts.update is None:
        return None
    course = wording.course(facts.update)
    # While something has no place, the reason says why.
    return Standing(
        Status.UPDATING,
        course,
        None if facts.missing and facts.reasons else course,
        None if facts.missing else (),
    )


def _placing(facts: Facts) -> Standing | None:
    """Return the status while something lacks a place; None if everything has one."""
    held = list(facts.in_phase(Phase.HELD))
    if not facts.launching:
        held += (one for one in facts.in_phase(*WAITING) if facts.current.get(one.name, one).retired)
    unsure = committing(facts)
    if not (facts.missing or held or unsure):
        return None
    earlier = (one for one in facts.instances if one.desired is Desired.RUN and not (unsure or facts.asleep))
    if not facts.launching or any(one.active or facts.job is None for one in earlier):
        nodes = dict.fromkeys((*facts.nodes_of(facts.missing), *(one.node for one in held)))
        if facts.returning:
            news = f"paused: {names_of(facts.returning.values())}"
            return Standing(Status.UPDATING, news, waits_for_machine=not facts.live)
        waits = not facts.live and any(instance.interruption for instance in facts.current.values())
        news = f"placing {', '.join(nodes)} again"
        return Standing(Status.UPDATING, news, _describe_due_checkpoint(facts), waits_for_machine=waits)
    if facts.status is Status.PROVISIONING and not facts.missing:
        return None  # its instances have stood by, so it does not go back to Committing
    won = facts.bidding.machines.values() if isinstance(facts.bidding, Won) else ()
    if facts.status is Status.PROVISIONING or not (won or held or unsure):
        return Standing(
            Status.PREPARING, facts.reason or ("waking" if facts.asleep else "asking for bids again")
        )
    machines = {one.name for one in won} or {one.machine.name for one in facts.live}
    reason = facts.unlinked and f"waiting for the private network: {facts.unlinked}"
    return Standing(Status.COMMITTING, f"committing on {', '.join(sorted(machines))}", reason, ())


def _describe_due_checkpoint(facts: Facts) -> str | None:
    for instance in facts.due_checkpoints.values():
        return f"fetching the results of {instance} from {instance.machine.name}, to continue with them"
    return None


def _add_offline_machines(facts: Facts, standing: Standing, now: datetime) -> Standing:
    """Return the status with the offline machines for which it waits. What is placed elsewhere waits for none."""
    if standing.status not in (Status.RUNNING, Status.UPDATING):
        return standing
    waits = [
        describe_wait(instance.machine.name, since, now)
        for instance in facts.live
        if (since := facts.find_offline_time(instance))
        if not (instance.leased or (instance.fenced and instance.machine.lost_at))
    ]
    if not waits:
        return standing
    reason = "; ".join(filter(None, dict.fromkeys([*waits, standing.reason])))
    return replace(standing, reason=reason, waits_for_machine=len(waits) == len(facts.live))


def _with_standbys(facts: Facts, now: datetime) -> Standing:
    """Return the status once everything has a place. It does not end before its standbys, and says which it lacks."""
    new = _add_offline_machines(facts.primaries, _placed(facts.primaries, now), now)
    if new.status in TERMINAL and facts.live:
        return Standing(Status.RUNNING if facts.status in TERMINAL else facts.status, "it stands by")
    if new.status is not Status.RUNNING or new.started or not facts.redundant:
        return new
    short = wording.shortfall(standby.lacking(facts), facts.reasons)
    return replace(new, reason="; ".join(filter(None, (new.reason, short))), reasons=None if short else ())


def _placed(facts: Facts, now: datetime) -> Standing:
    """Return the status once everything has a place."""
    restless, trouble = facts.trouble.restless, facts.trouble.text
    # A version that replaces nothing ends its update at once, also before anything has started.
    if facts.launching or facts.status in (Status.UPDATING, Status.COMMITTING):
        # Programs see Provisioning even if the first report says that everything runs.
        if facts.status is Status.COMMITTING or _starting(facts, now):
            again = facts.status in TERMINAL
            status = Status.PROVISIONING if facts.launching else Status.UPDATING
            leaving = ", ".join(str(one) for one in facts.in_phase(Phase.RETIRING) if not one.current)
            reason = (
                f"waiting for the end of the former {leaving}" if leaving and not facts.launching else None
            )
            if facts.status is Status.COMMITTING:
                reason = reason or ""
            return Standing(status, "starting again" if again else "provisioning", reason)
        if facts.launching and restless:
            return Standing(Status.PROVISIONING, "provisioning", trouble, started=True)
        started = format_count(len(facts.current), "allocation")
        news = f"{started} started" if facts.launching else "everything is up"
        return Standing(Status.RUNNING, _describe_failures(facts) or news, "", (), started=True)
    if not facts.live:
        return _ended(facts)
    if restless:
        return Standing(Status.PROVISIONING, f"not up: {trouble}", trouble)
    news = "a part of it starts again" if facts.status in TERMINAL else "everything is up"
    return Standing(
        Status.RUNNING, _describe_failures(facts) or news, trouble or _unprepared(facts) or _kept(facts)
    )


def _describe_failures(facts: Facts) -> str:
    """Return how many allocations have failed, or "". The status passes through Running even if none could start."""
    failed = sum(instance.status is AllocationStatus.FAILED for instance in facts.current.values())
    return f"{failed} of {format_count(len(facts.current), 'allocation')} failed" if failed else ""


def _starting(facts: Facts, now: datetime) -> bool:
    """Say whether an instance has yet to get ready."""
    tolerated = facts.unwaited.kept if now > facts.deadline_at else facts.unwaited.unhealthy
    # After a failed preparation, the other new instances may stand by until there is another version.
    awaited_ones = (one for one in facts.live if not one.new) if _unprepared(facts) else facts.live
    if any(one.retired or (not one.ready and one.name not in tolerated) for one in awaited_ones):
        return True
    # The lease of a site that has not reported lately may be over.
    parts = (facts.parts[one.site] for one in facts.live if one.site)
    return facts.launching and any(now - part.heard_at > (USUAL + part.slack) / 2 for part in parts)


def _unprepared(facts: Facts) -> str:
    """Return why a successor does not take over, or ""."""
    failed = (one for one in facts.instances if one.desired is Desired.STANDBY and not one.live)
    return next((f"{wording.failure(one)}; its former version keeps running" for one in failed), "")


def _kept(facts: Facts) -> str:
    """Return what an update could not take back, or ""."""
    kept = names_of(facts.current[name] for name in sorted(facts.held_back))
    return kept and f"not at the wanted version, because going back has failed: {kept}"


def _ended(facts: Facts) -> Standing:
    """Return the status of a deployment whose instances have all ended by themselves."""
    failed = [one for one in facts.instances if one.status is AllocationStatus.FAILED and not one.retired]
    if not failed:
        return Standing(Status.COMPLETED, "all allocations have completed", "")
    text = wording.failure(failed[0])
    return Standing(Status.FAILED, text, text, wording.failure_lines(facts, failed))
