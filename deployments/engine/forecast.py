"""Predicts what `reconcile` would do with a deployment, and describes what it waits for. It has no side effects."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from datetime import datetime
from typing import Final

from deployments.engine.facts import DeploymentFacts, RoundFailed, RoundWon
from deployments.engine.plan import Action, Commit, RequestBids, list_service_names
from deployments.engine.reconcile import reconcile
from deployments.engine.rules import rollout, standby
from deployments.engine.rules.batches import group_instances
from deployments.engine.rules.parts import is_part_end_awaited
from deployments.engine.rules.wording import format_host_name
from deployments.engine.subjects import Instance, MachineFacts, PartFacts
from deployments.rules.states import AllocationStatus, Desired, PartState, UpdateState
from deployments.statements.groups import format_group_names
from deployments.statements.lists import format_names

# Each step reads all instances, and a chain of dependencies takes one step for each of them.
STEPS_MAX: Final = 64
DECISIONS: Final = {
    UpdateState.PAUSED: "somebody to promote or cancel the update",
    UpdateState.HALTED: "somebody to cancel the update, or to apply another version",
}


def forecast_launch_actions(
    facts: DeploymentFacts,
    bids: RoundWon | RoundFailed,
    standbys: Mapping[str, Sequence[MachineFacts]],
    levels: Mapping[str, int],
    sites: Mapping[str, PartFacts],
    now: datetime,
) -> Iterator[Action]:
    """Yield the actions of a launch with these bids, assuming that every action succeeds.

    `standbys` holds the standby machines of each ensemble node, `levels` the start level of each allocation, and
    `sites` the parts that a commit would open.
    """
    for _ in range(STEPS_MAX):
        plan = reconcile(facts, now)
        if plan.empty and facts == _simulate_success(facts):
            return
        yield from plan.actions
        facts = _simulate_success(plan.expected)
        for action in plan.actions:
            if isinstance(action, RequestBids):
                outcome = _simulate_standby_round(facts, action.standby, standbys) if action.standby else bids
                facts = replace(facts, round=facts.round + 1, asked_at=now, bidding=outcome)
            elif isinstance(action, Commit):
                parts = {
                    machine.site: sites[machine.site] for machine in action.machines.values() if machine.site
                }
                instances = facts.instances + _build_held_instances(facts, action, levels)
                facts = replace(facts, instances=instances, parts={**parts, **facts.parts}, bidding=None)


def _simulate_standby_round(
    facts: DeploymentFacts, node: str, standbys: Mapping[str, Sequence[MachineFacts]]
) -> RoundWon | RoundFailed:
    taken = {spare.machine for spare in facts.spares if spare.node == node}
    free = [machine for machine in standbys.get(node, ()) if machine not in taken]
    return RoundWon({node: free[0]}) if free else RoundFailed((node,), ())


def _build_held_instances(
    facts: DeploymentFacts, commit: Commit, levels: Mapping[str, int]
) -> tuple[Instance, ...]:
    return tuple(
        Instance(
            key=f"{name}~{facts.round}",
            name=name,
            node=facts.version[name].node,
            machine=commit.machines[facts.version[name].node],
            round=facts.round,
            hash=facts.version[name].hash,
            level=levels[name],
            desired=Desired.HOLD,
            current=not commit.standby,
            spare=bool(commit.standby),
        )
        for name in sorted(commit.names, key=levels.__getitem__)
    )


def _simulate_success(facts: DeploymentFacts) -> DeploymentFacts:
    """Return the facts after all pending requests have succeeded. A queued deployment stays queued."""

    def advance_instance(instance: Instance) -> Instance:
        if instance.desired is Desired.STANDBY:
            return replace(instance, prepared=True)
        return (
            replace(instance, status=AllocationStatus.RUNNING) if _is_start_requested(instance) else instance
        )

    return replace(
        facts,
        instances=tuple(map(advance_instance, facts.instances)),
        parts={
            site: replace(part, observed_generation=part.generation) for site, part in facts.parts.items()
        },
        predecessors=tuple(
            predecessor for predecessor in facts.predecessors if facts.queued or not predecessor.stopping
        ),
    )


def _is_start_requested(instance: Instance) -> bool:
    return instance.begun or (bool(instance.site) and instance.desired is Desired.RUN)


def describe_pending_conditions(facts: DeploymentFacts, now: datetime) -> Iterator[str]:
    """Yield what has to happen outside the engine before it can continue."""
    if facts.ended:
        return
    if facts.missing and facts.desired is Desired.RUN:
        reason = f" ({facts.reason})" if facts.reason else ""
        yield f"a place for {format_group_names(facts.list_ensemble_nodes(facts.missing))}{reason}"
    yield from (
        f"a place for a standby of {format_group_names([node])}"
        for node in standby.count_missing_standbys(facts)
    )
    yield from (f"the restore of the volumes of {format_group_names([node])}" for node in facts.recoveries)
    yield from (f"the end of {predecessor}" for predecessor in facts.predecessors if predecessor.stopping)
    by_template = group_instances(
        facts.live,
        lambda instance: _describe_pending_step(instance) or _describe_pending_trial(facts, instance, now),
    )
    for template, instances in by_template.items():
        if template:
            yield template.format(format_names(list_service_names(instances)))
    if facts.update is not None and facts.update.state in DECISIONS:
        yield DECISIONS[facts.update.state]
    for part in facts.parts.values():
        behind = part.state is not PartState.ENDED and part.observed_generation < part.generation
        if part.lost_at is None and (behind or is_part_end_awaited(part, now)):
            yield f"the answer of {part.name}" + (f" ({part.trouble})" if part.trouble else "")
    yield from dict.fromkeys(
        f"the return of {format_host_name(facts, instance)}"
        for instance in facts.live
        if facts.is_unreachable(instance)
    )


def _describe_pending_step(instance: Instance) -> str:
    """Describe the next event expected of a live instance, with `{}` for its name; "" if there is none."""
    if not instance.active:
        return "the end of {}"
    if instance.desired is Desired.STANDBY:
        return "" if instance.prepared else "the preparation of {}"
    if instance.status is AllocationStatus.PENDING:
        return "the start of {}" if _is_start_requested(instance) else ""
    if instance.ready:
        return ""
    return "the completion of {}" if instance.awaited_to_end else "a passed health check of {}"


def _describe_pending_trial(facts: DeploymentFacts, instance: Instance, now: datetime) -> str:
    """Describe why an update still waits for a ready instance, with `{}` for its name; "" if it does not."""
    if instance.status is not AllocationStatus.RUNNING or instance not in facts.primaries.on_trial:
        return ""
    policy = facts.resolve_update_policy(instance.name)
    if not rollout.has_passed_trial(facts, instance, now):
        return "the readiness of {}"
    others_wait = any(other.new for other in facts.primaries.on_trial)
    if others_wait and not rollout.has_passed_trial(facts, instance, now, policy.delay_s):
        return "the end of the delay after {}"
    monitored = rollout.has_passed_trial(facts, instance, now, policy.monitor_s)
    return "" if monitored else "the end of the monitoring of {}"
