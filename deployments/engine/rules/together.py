"""A group runs as a whole. When one copy has to begin anew, all get new instances, which start together."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from datetime import datetime

from deployments.engine.facts import Facts
from deployments.engine.plan import Action, Retire, Stop
from deployments.engine.rules import wording
from deployments.engine.rules.phases import Phase
from deployments.engine.rules.retiring import may_move
from deployments.engine.subjects import Instance
from deployments.lifecycle.allocation.rules.recovery import group_may_restart, group_pauses
from deployments.rules.failures import OF_THE_MACHINE, Cause
from deployments.rules.states import AllocationStatus, Interruption


def after_failure(facts: Facts, now: datetime) -> Iterator[Action]:
    """Retire a group with a failed copy if it may run again. Otherwise stop its other copies."""
    tried = {one.key for one in facts.on_trial} if facts.groups else set()
    for service, names in facts.groups.items():
        copies = _unreplaced(facts, names)
        if not (ended := [one for one in copies if _has_failed(one)]):
            continue
        if any(copy.cause == Cause.GPU_FAILED and may_move(copy) for copy in copies):
            continue  # that copy is placed again, and the group follows it
        if any(_is_evicted(copy) for copy in copies):
            continue  # so is this one, whose peers fail while it still saves its state
        # Copies that have lost a peer fail, too. A cause of the machine is the real one.
        failed = max(ended, key=lambda one: one.cause in OF_THE_MACHINE)
        spec, failures = facts.version[failed.name].spec, facts.group_failures.get(service, ())
        # An update judges its own instances, and may go back.
        if failed.key not in tried and group_may_restart(spec, failed.cause, failures, now):
            yield Retire(f"{wording.failure(failed)}; its group starts again", tuple(copies))
        elif running := tuple(one for one in copies if one.active and one.key not in tried):
            yield Stop(f"{failed}, a copy of its group, has failed", running)


def follow(facts: Facts, now: datetime) -> Iterator[Action]:
    """Retire the rest of a group once one of its copies is gone, or has yet to run."""
    for service, names in facts.groups.items():
        absent = [name for name in names if _is_absent(facts, name)]
        if not absent:
            continue
        rest = _unreplaced(facts, names)
        if any(one.retired for name in absent if (one := facts.current.get(name))):
            rest += _dropped(facts, service)
        if rest:
            evicted = any(_is_evicted(facts.current[name]) for name in absent if name in facts.current)
            interruption = Interruption.GROUP_EVICTED if evicted else None
            yield Retire(f"its group starts again with {absent[0]}", tuple(rest), interruption)


def incomplete(facts: Facts, free: Mapping[str, Instance]) -> set[str]:
    """Return the copies of each group that cannot start yet. `free` has the new instances that otherwise could."""
    return {
        name
        for names in facts.groups.values()
        if not all(name in free and facts.prepared(free[name]) for name in names)
        for name in names
    }


def unplaceable(facts: Facts, leaving: set[str], now: datetime) -> set[str]:
    """Return the copies of each group that pauses after a failure, or has instances that are still `leaving` a node.

    A group gets room in one round or not at all, so that two groups never hold half of a pool each.
    """
    return {
        name
        for service, names in facts.groups.items()
        if not leaving.isdisjoint(facts.nodes_of(names))
        or group_pauses(facts.version[names[0]].spec, facts.group_failures.get(service, ()), now)
        for name in names
    }


def _dropped(facts: Facts, service: str) -> Iterator[Instance]:
    """Yield the copies that an update takes from a group. They must not meet the new ones."""
    for name, before in facts.update.other.items() if facts.update else ():
        one = facts.current.get(name)
        if one and not one.retired and before.spec.service == service and name not in facts.version:
            yield one


def _is_absent(facts: Facts, name: str) -> bool:
    one = facts.current.get(name)
    return name not in facts.held_back if one is None else one.retired or one.new


def _unreplaced(facts: Facts, names: tuple[str, ...]) -> list[Instance]:
    """Return the copies that were told to run, and that no update is about to replace anyway."""
    told = (one for name in names if (one := facts.current.get(name)) and not (one.new or one.retired))
    return [one for one in told if not facts.outdated(one) or one.name in facts.held_back]


def _is_evicted(instance: Instance) -> bool:
    leaves = instance.live or instance.retired or may_move(instance)
    return leaves and instance.interruption is Interruption.EVICTED


def _has_failed(one: Instance) -> bool:
    return one.phase is Phase.ENDED and one.status is AllocationStatus.FAILED and not may_move(one)
