"""The order of an update: whose turn it is, what stands in its way, and how its trial has ended."""

from __future__ import annotations

from collections import Counter
from datetime import datetime, timedelta

from capabilities.config.numbers import NUMBERS
from deployments.engine.facts import Facts
from deployments.engine.rules import earlier_releases
from deployments.engine.rules.phases import BESIDE, NEW, WAITING, Phase
from deployments.engine.subjects import Instance
from deployments.rules.failures import CRASHES
from deployments.rules.states import AllocationStatus, Desired, HealthState, TransferState
from deployments.spec.ensemble.model import CONTINUE, AllocationSpec, AllocationType


def due(facts: Facts, now: datetime) -> list[Instance]:
    """Return the new instances whose turn has come.

    Nothing that works is touched before the whole version is prepared. Then an allocation waits for those on which it
    depends, and copies go a few at a time. One whose instance is retired already waits only for what is on its way.
    """
    new = list(facts.in_phase(*WAITING))
    changing = (one for one in facts.active if not one.new and facts.outdated(one))
    if not new or (facts.update is None and not any(changing)):
        return new
    coming = _coming(facts)
    replacing = (one for one in new if facts.current.get(one.name, one).retired)
    found = [one for one in replacing if coming.isdisjoint(_awaited(facts, facts.version[one.name].spec))]
    if facts.unprepared or copying(facts):
        return found
    trying = (one for one in facts.on_trial if one.desired is Desired.RUN and not _rested(facts, one, now))
    busy = Counter(facts.version[one.name].spec.service for one in (*found, *trying))
    unsettled = _unsettled(facts)
    # A copy that does not work goes first, or one more would be down.
    for one in sorted(new, key=lambda one: facts.current.get(one.name, one).up):
        spec, before = facts.version[one.name].spec, facts.current.get(one.name, one)
        if before.retired or not unsettled.isdisjoint(_awaited(facts, spec)):
            continue
        if before is not one:
            under_way = busy[spec.service] + _abandoned_beside(facts, one)
            if before.active and 0 < facts.policy(one.name).parallelism <= under_way:
                continue
            busy[spec.service] += 1
        found.append(one)
    return found


def copying(facts: Facts) -> bool:
    """Say whether a move leaves the old instances alone: its volumes have not caught up, or a task has notice left."""
    if (move := facts.move) is None:
        return False
    tasks = (one for one in facts.active if facts.misplaced(one) and one.name in facts.version)
    if move.by_notice and any(facts.version[one.name].spec.type == AllocationType.TASK for one in tasks):
        return True
    return move.copying in (None, TransferState.COPYING, TransferState.FAILED)


def _rested(facts: Facts, one: Instance, now: datetime) -> bool:
    """Say whether the next copy of its service may follow an instance."""
    return one.current and passed(facts, one, now, facts.policy(one.name).delay_s)


def _abandoned_beside(facts: Facts, new: Instance) -> int:
    """Count the successors of a service that the update has given up, and that still run on the machine of `new`.

    Those on other machines do not count, because a lost machine may never confirm their end.
    """
    if (update := facts.update) is None:
        return 0
    later = (one for one in facts.in_phase(Phase.RETIRING) if one.round > update.round)
    beside = (one for one in later if one.machine.id == new.machine.id and not facts.outdated(one))
    service = facts.version[new.name].spec.service
    return sum(facts.version[one.name].spec.service == service for one in beside)


def _unproven(facts: Facts) -> set[str]:
    return {one.name for one in facts.on_trial if not (one.up or tolerated(facts, one))}


def _coming(facts: Facts) -> set[str]:
    """Return the allocations of which nothing works until a new version is up. A move has no new version to prove."""
    serving = {name for name, one in facts.current.items() if facts.serving(name) and facts.outdated(one)}
    return set() if facts.move else _unproven(facts) - serving


def _unsettled(facts: Facts) -> set[str]:
    """Return the allocations that are not yet as the update leaves them, with all that depend on those."""
    unproven = _unproven(facts)

    def settled(name: str) -> bool:
        one = facts.current.get(name)
        if name in facts.held_back or (one is not None and one.desired is Desired.STOP and not one.paused):
            return True
        if one is not None and one.paused:
            return not facts.outdated(one)
        return (
            one is not None and one.desired is Desired.RUN and not (facts.outdated(one) or name in unproven)
        )

    found = {name for name in facts.version if not settled(name)}
    awaited = {name: _awaited(facts, one.spec) for name, one in facts.version.items()}
    while more := {name for name, others in awaited.items() if name not in found and found & others}:
        found |= more
    return found


def _awaited(facts: Facts, spec: AllocationSpec) -> set[str]:
    """Return the dependencies that have to be settled before the turn of an allocation.

    One whose successor meets the condition without being ready is left out: it may need this allocation to get ready.
    """
    if not spec.wait_for:
        return set(spec.depends_on)
    early = (one for one in facts.on_trial if one.status is AllocationStatus.RUNNING and not one.ready)
    return set(spec.depends_on) - {one.name for one in early if one.meets(spec.wait_for.get(one.name))}


def gap(facts: Facts, new: Instance) -> str:
    """Return why a new instance cannot run beside the one that it replaces, or ""."""
    if facts.update is None:
        return "no update watches it"
    if facts.move and facts.move.volumes:
        return "the volumes are copied in between"
    of_version = facts.version[new.name].gap(back=facts.update.back)
    return earlier_releases.gap(facts, new) or of_version or (new.gap if new.name in new.in_way else "")


def in_way(facts: Facts, new: Instance) -> list[Instance]:
    """Return the instances that have to end before a new one runs."""
    others = facts.told_to_run
    # Names reach no other machine, so an ensemble node changes its machine as a whole.
    elsewhere = [one for one in others if one.node == new.node and one.machine.id != new.machine.id]
    together = any(one.name != new.name for one in elsewhere)

    def hinders(one: Instance) -> bool:
        if facts.move and facts.move.volumes and new.node in facts.move.origins and facts.misplaced(one):
            return True
        if one.name == new.name and (one.phase not in (Phase.SERVING, Phase.RESUMING) or gap(facts, new)):
            return True
        return facts.outdated(one) and (one.name in new.in_way or (together and one in elsewhere))

    return [one for one in others if hinders(one)]


def has_failed(facts: Facts, one: Instance) -> bool:
    """Say whether an instance on trial will not get ready.

    Unless it is monitored, a service may crash once, as one does that finds another not ready yet.
    """
    if not one.active:
        return not one.up
    if facts.policy(one.name).monitor_s:
        crashed = one.status is AllocationStatus.PENDING and one.cause in CRASHES
        if crashed or one.early_ends:
            return True
    return one.early_ends >= NUMBERS.update_early_ends_max or one.health == HealthState.UNHEALTHY


def tolerated(facts: Facts, one: Instance) -> bool:
    """Say whether an instance has failed after its start, and the update goes on all the same.

    One that has ended for good does not take the place of an instance that works.
    """
    if one.new or not has_failed(facts, one) or (one.phase is Phase.ENDED_BESIDE and facts.serving(one.name)):
        return False
    policy, service = facts.policy(one.name), facts.version[one.name].spec.service
    copies = {name for name, wanted in facts.version.items() if wanted.spec.service == service}
    failures = sum(has_failed(facts, other) for other in facts.on_trial if other.name in copies)
    return policy.failure_action == CONTINUE or failures / len(copies) <= policy.max_failure_ratio


def passed(facts: Facts, one: Instance, now: datetime, for_s: float = 0.0) -> bool:
    """Say whether an instance on trial has been up for some time, or need not be."""
    long_enough = (
        not for_s or one.up_at is None or not one.live or now >= one.up_at + timedelta(seconds=for_s)
    )
    return (one.up and long_enough) or tolerated(facts, one)


def monitored_s(facts: Facts, one: Instance) -> float:
    """Return how long an instance has to stay up before its update ends."""
    return max(facts.policy(one.name).monitor_s, earlier_releases.monitored_s(facts, one))


def through(facts: Facts, now: datetime) -> bool:
    """Say whether all that is not held back has been replaced, and works."""
    if facts.missing or facts.in_phase(*NEW, *BESIDE):
        return False
    return all(passed(facts, one, now, monitored_s(facts, one)) for one in facts.on_trial)
