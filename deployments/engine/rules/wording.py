"""The sentences and lines in which the rules give their reasons."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence

from capabilities.config.numbers import NUMBERS
from capabilities.rules.product import DMS
from deployments.engine.facts import Facts
from deployments.engine.plan import Evict, Retire, names_of
from deployments.engine.subjects import Instance, Machine, Update
from deployments.rules.failures import explain, failed, failure_line
from deployments.rules.reasons import Line, complete, sentence
from deployments.rules.states import AllocationStatus, Desired, HealthState, Status, UpdateState
from node.machine.rules.instances import to_instance_id
from node.pages.rules.formats import format_count

MORE_TIME = "give it more time (--deadline)"


def reclaimed(machine: Machine) -> str:
    """Return why guests leave a machine."""
    return machine.reclaim_reason or f"{machine.name} is for its owners now"


def unwelcome(machine: Machine) -> str:
    """Return why a machine keeps no standby, or ""."""
    if machine.reclaimed:
        return reclaimed(machine)
    return f"{machine.name} is being drained" if machine.draining else ""


def shortfall(lacking: Mapping[str, tuple[int, int]], lines: Sequence[Line]) -> str:
    """Return which ensemble nodes lack standbys, with the first reason."""
    short = ", ".join(
        f"{node} has {has} of {format_count(needs, 'standby')}" for node, (has, needs) in lacking.items()
    )
    return f"{short}: {sentence(lines[0])}" if short and lines else short


def no_other_machine(node: str) -> Line:
    """Return the reason of a standby for which no machine is left to ask."""
    hint = f"add a machine or join a site, or lower nodes.{node}.redundancy"
    return complete({"subject": node, "check": "standby", "message": "no other machine bids", "hint": hint})


def place_of(facts: Facts, instance: Instance) -> str:
    """Return the name of the site that runs an instance, or that of its node on this site."""
    return facts.parts[instance.site].name if instance.site else instance.machine.name


def failure(instance: Instance) -> str:
    """Return one sentence that names an instance and why it failed."""
    return failed(instance, instance.cause, instance.detail)


def unfit(instance: Instance) -> str:
    """Return one sentence that says why an instance on trial has failed."""
    if instance.status is AllocationStatus.COMPLETED:
        return f"{instance} has ended, although it is to replace a service that runs"
    if not instance.live:
        return failure(instance)
    if instance.health == HealthState.UNHEALTHY:
        return f"{instance} is unhealthy: {instance.health_detail}"
    last = f", most recently: {explain(instance.cause, instance.detail)}" if instance.cause else ""
    if instance.early_ends < NUMBERS.update_early_ends_max:
        return f"{instance} has ended while it was monitored{last}"
    return f"{instance} has ended {instance.early_ends} times before it was up{last}"


def course(update: Update) -> str:
    """Return what an update is doing."""
    if (move := update.move) is not None:
        origins = ", ".join(dict.fromkeys(one.name for one in move.origins.values()))
        doing = f"moving back to {origins}: {update.reason}" if update.back else f"moving away from {origins}"
        return doing + (f"; the volumes wait: {move.trouble}" if move.trouble else "")
    if update.back:
        return f"going back to version {update.previous}: {update.reason}"
    if update.state is UpdateState.ROLLING:
        return f"updating to version {update.number}"
    return f"the update to version {update.number} is paused: {update.reason}"


def failure_lines(facts: Facts, instances: Iterable[Instance]) -> tuple[Line, ...]:
    """Return the failures of instances as reasons."""
    return tuple(
        failure_line(
            subject=str(one),
            peer=one.machine.name,
            deployment=facts.id,
            cause=one.cause,
            detail=one.detail,
            exit_code=one.exit_code,
            instance=to_instance_id(one.key).partition("_")[2] if facts.update else "",
            resources=wanted.spec.resources if (wanted := facts.version.get(one.name)) else None,
        )
        for one in instances
    )


def waited_for(facts: Facts) -> tuple[Line, ...]:
    """Return a line for each step that was not complete at the deadline, with its progress."""
    allowed_s = (facts.deadline_at - facts.begun_at).total_seconds()
    if facts.status is Status.PROVISIONING:
        return tuple(unready_line(facts, one, allowed_s) for one in facts.active if not one.ready)
    what = "a bid" if facts.status is Status.PREPARING else "the commit"
    known = {"subject": what, "check": "deadline", "message": f"{what} was still missing"}
    return (complete(known | {"needed": _within(allowed_s), "available": "none yet", "hint": MORE_TIME}),)


def _within(allowed_s: float) -> str:
    return f"running within {allowed_s:g} s"


def unready_line(facts: Facts, one: Instance, allowed_s: float) -> Line:
    """Return how far an instance had come at a deadline."""
    check = "deadline"
    if one.status is AllocationStatus.PENDING:
        standing_by = "preparing" if one.desired is Desired.STANDBY and not one.prepared else ""
        state = one.progress or standing_by or ("starting" if one.begun or one.site else "waiting for others")
        message = f"{one} had not started: {state}"
        hint = f"{MORE_TIME}, or see what it waits for: {DMS} show {facts.id[:8]}"
    elif one.awaited_to_end:
        state, hint = "still running", f"see its log, or {MORE_TIME}"
        message = f"{one} had not completed, and others wait for it (ready_when: completed)"
    elif one.health == HealthState.NONE:
        state, hint = one.progress or "not up", f"see its log, or {MORE_TIME}"
        message = f"{one} had started, but was not up" + (f": {one.progress}" if one.progress else "")
    else:
        check, state = "health", f"not healthy: {one.health_detail or 'not checked yet'}"
        message, hint = (
            f"{one} had started, but was {state}",
            f"see its log and its healthcheck, or {MORE_TIME}",
        )
    return complete(
        {
            "needed": _within(allowed_s),
            "subject": str(one),
            "peer": one.machine.name,
            "check": check,
            "message": message,
            "available": state,
            "hint": hint,
        }
    )


def describe_eviction(facts: Facts, action: Evict) -> str:
    """Return the timeline's sentence about paused instances."""
    text = f"{action.reason}: pausing {action.subject}"[:800]
    if facts.job is not None:
        return text
    return (
        f"{text}. It waits for its machine, which keeps the containers' files; "
        f"{DMS} move {facts.id[:8]} starts it elsewhere without them"
    )


def describe_lost_files(facts: Facts, action: Retire) -> str:
    """Return which kept containers go although no new version replaces them, or ""."""
    losing = [
        instance
        for instance in action.instances
        if instance.current
        and instance.begun
        and (wanted := facts.version.get(instance.name))
        and wanted.hash == instance.hash
        and wanted.spec.workload.keep_container
    ]
    if not losing or facts.job is not None:
        return ""
    return f"{names_of(losing)[:800]}: files outside of volumes do not follow into the next container"
