"""Tells what `reconcile` would do with a deployment, and what it waits for. It is pure, and decides nothing."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from datetime import datetime
from typing import Final

from deployments.engine.facts import Facts, Unplaced, Won
from deployments.engine.plan import Action, AskForBids, Commit, names_of
from deployments.engine.reconcile import reconcile
from deployments.engine.rules import standby, turns
from deployments.engine.rules.groups import grouped
from deployments.engine.rules.parts import awaited
from deployments.engine.rules.wording import place_of
from deployments.engine.subjects import Instance, Machine, Part
from deployments.rules.states import AllocationStatus, Desired, PartState, UpdateState

# Each step reads all instances, and a chain of dependencies takes one step for each of them.
STEPS_MAX: Final = 64
DECISIONS: Final = {
    UpdateState.PAUSED: "somebody to promote or cancel the update",
    UpdateState.HALTED: "somebody to cancel the update, or to apply another version",
}


def forecast(
    facts: Facts,
    bids: Won | Unplaced,
    standbys: Mapping[str, Sequence[Machine]],
    levels: Mapping[str, int],
    sites: Mapping[str, Part],
    now: datetime,
) -> Iterator[Action]:
    """Yield the actions of a launch with these bids, if every node then does what it is asked.

    `standbys` has the machines for those of each ensemble node, `levels` the level of each allocation, and `sites` the
    parts that a commit would open.
    """
    for _ in range(STEPS_MAX):
        plan = reconcile(facts, now)
        if plan.empty and facts == _obeyed(facts):
            return
        yield from plan.actions
        facts = _obeyed(plan.expected)
        for action in plan.actions:
            if isinstance(action, AskForBids):
                answer = _for_standby(facts, action.standby, standbys) if action.standby else bids
                facts = replace(facts, round=facts.round + 1, asked_at=now, bidding=answer)
            elif isinstance(action, Commit):
                parts = {one.site: sites[one.site] for one in action.machines.values() if one.site}
                instances = facts.instances + _held(facts, action, levels)
                facts = replace(facts, instances=instances, parts={**parts, **facts.parts}, bidding=None)


def _for_standby(facts: Facts, node: str, standbys: Mapping[str, Sequence[Machine]]) -> Won | Unplaced:
    taken = {one.machine for one in facts.spares if one.node == node}
    free = [one for one in standbys.get(node, ()) if one not in taken]
    return Won({node: free[0]}) if free else Unplaced((node,), ())


def _held(facts: Facts, commit: Commit, levels: Mapping[str, int]) -> tuple[Instance, ...]:
    return tuple(
        Instance(
            key=f"{name}~{facts.round}",
            name=name,
            node=(wanted := facts.version[name]).node,
            machine=commit.machines[wanted.node],
            round=facts.round,
            hash=wanted.hash,
            level=levels[name],
            desired=Desired.HOLD,
            current=not commit.standby,
            spare=bool(commit.standby),
        )
        for name in sorted(commit.names, key=levels.__getitem__)
    )


def _obeyed(facts: Facts) -> Facts:
    """Return the facts once all that was asked for has happened. A queued deployment's turn cannot be foreseen."""

    def done(one: Instance) -> Instance:
        if one.desired is Desired.STANDBY:
            return replace(one, prepared=True)
        starts = one.begun or (one.site and one.desired is Desired.RUN)
        return replace(one, status=AllocationStatus.RUNNING) if starts else one

    return replace(
        facts,
        instances=tuple(map(done, facts.instances)),
        parts={site: replace(one, observed_generation=one.generation) for site, one in facts.parts.items()},
        predecessors=tuple(one for one in facts.predecessors if facts.queued or not one.stopping),
    )


def waits_for(facts: Facts, now: datetime) -> Iterator[str]:
    """Yield what has to happen outside the engine before it can go on."""
    if facts.ended:
        return
    if facts.missing and facts.desired is Desired.RUN:
        why = f" ({facts.reason})" if facts.reason else ""
        yield f"a place for {', '.join(facts.nodes_of(facts.missing))}{why}"
    yield from (f"a place for a standby of {node}" for node in standby.lacking(facts))
    yield from (f"the restore of the volumes of {node}" for node in facts.recoveries)
    yield from (f"the end of {one}" for one in facts.predecessors if one.stopping)
    for what, instances in grouped(facts.live, lambda one: _lacks(one) or _on_trial(facts, one, now)).items():
        if what:
            yield what.format(names_of(instances))
    if facts.update is not None and facts.update.state in DECISIONS:
        yield DECISIONS[facts.update.state]
    for part in facts.parts.values():
        behind = part.state is not PartState.ENDED and part.observed_generation < part.generation
        if part.lost_at is None and (behind or awaited(part, now)):
            yield f"the answer of {part.name}" + (f" ({part.trouble})" if part.trouble else "")
    yield from dict.fromkeys(f"the return of {place_of(facts, one)}" for one in facts.live if facts.away(one))


def _lacks(one: Instance) -> str:
    """Return what is awaited of a live instance, with `{}` for its name; "" if nothing is."""
    if not one.active:
        return "the end of {}"
    if one.desired is Desired.STANDBY:
        return "" if one.prepared else "the preparation of {}"
    if one.status is AllocationStatus.PENDING:
        return "the start of {}" if one.begun or (one.site and one.desired is Desired.RUN) else ""
    if one.ready:
        return ""
    return "the completion of {}" if one.awaited_to_end else "a passed health check of {}"


def _on_trial(facts: Facts, one: Instance, now: datetime) -> str:
    """Return what an update awaits of an instance that is ready, with `{}` for its name; "" if nothing."""
    if one.status is not AllocationStatus.RUNNING or one not in facts.primaries.on_trial:
        return ""
    policy = facts.policy(one.name)
    if not turns.passed(facts, one, now):
        return "the readiness of {}"
    if any(other.new for other in facts.primaries.on_trial) and not turns.passed(
        facts, one, now, policy.delay_s
    ):
        return "the end of the delay after {}"
    monitored = turns.passed(facts, one, now, turns.monitored_s(facts, one))
    return "" if monitored else "the end of the monitoring of {}"
