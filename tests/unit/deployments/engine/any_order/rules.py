"""The six rules of docs/engine.md. They judge by facts and by what really runs, never by the reasons of a plan."""

from __future__ import annotations

from collections import Counter
from dataclasses import replace
from datetime import datetime, timedelta

from bench.sim.sites.orchestrator import Orchestrated
from bench.sim.sites.world import BEGIN, Flaw
from deployments.engine.facts import DeploymentFacts
from deployments.engine.plan import PlacementAction, StepPlan, StopPredecessors
from deployments.engine.reconcile import STEPS_MAX, reconcile
from deployments.engine.rules import standby
from deployments.engine.rules.phases import BESIDE
from deployments.engine.rules.retirement import can_relocate
from deployments.engine.subjects import Instance
from deployments.rules.failures import Cause
from deployments.rules.states import TRANSITIONS, AllocationStatus, Desired, PartState, Status, UpdateState
from tests.unit.deployments.engine.any_order.network import Network, Step


def nothing_runs_twice(network: Network) -> None:
    for overlap in network.overlaps:
        # A replaced deployment does not wait for a machine that cannot be told to stop.
        given_up = overlap.unconfirmed and overlap.deployment.rows.id != overlap.starting.rows.id
        assert given_up or not overlap.lease_kept, (
            f"{overlap.instance.key} still runs at {overlap.deployment}"
        )


def only_a_prepared_successor_stops_what_works(step: Step) -> None:
    facts = wanted_by(step)
    successors = [one for one in facts.active if not facts.is_outdated(one)]
    ready = {one.name for one in successors if one.key in step.prepared or one.desired is Desired.RUN}
    complete = ready | {one.name for one in facts.current.values() if not (one.active or one.retired)}
    for one in (one for one in stopped_by(step) if one.current):
        replaced = facts.is_outdated(one) and (one.name in ready if one.name in facts.version else True)
        dropped_early = (
            one.name not in facts.version and not facts.version.keys() - facts.held_back <= complete
        )
        needed = any(one.name in new.in_way and new.key in step.prepared for new in successors)
        assert has_cause(step, one) or needed or (replaced and not dropped_early), (
            f"nothing justifies the stop of {one.key}"
        )
    if any(isinstance(action, StopPredecessors) for action in step.plan.actions):
        prepared = {one.name for one in successors if one.key in step.prepared or one.prepared}
        assert prepared >= facts.version.keys(), "the former version is stopped too early"


def a_version_leaves_unchanged_instances_alone(step: Step) -> None:
    facts, expected = wanted_by(step), step.plan.expected
    if facts.job is not None:
        return

    def unchanged(one: Instance) -> bool:
        return (
            one.name in facts.version
            and facts.version[one.name].hash == one.hash
            and not facts.is_misplaced(one)
        )

    for one in filter(unchanged, stopped_by(step)):
        assert has_cause(step, one) or not one.current, f"{one.key} has not changed, and is stopped"
    staying = {
        one.name for one in expected.primaries.instances if unchanged(one) and not (one.retired or one.paused)
    }
    for action in step.plan.actions:
        if isinstance(action, PlacementAction) and not action.standby:
            assert not staying.intersection(action.names), f"{action}: one of them has not changed"


def trouble_stays_with_its_ensemble_node(step: Step) -> None:
    """What is done to an instance would also be done if the other ensemble nodes and their sites did not exist."""
    facts = step.plan.facts
    if facts.launching or (facts.job is not None and facts.job.whole):
        return  # these are all or nothing
    lost = {site for site, part in step.plan.expected.parts.items() if part.lost_at}
    # An update is about the whole deployment.
    suffering = [
        one for one in _harmed(step.plan) if not (one.phase in BESIDE or wanted_by(step).is_outdated(one))
    ]
    for node in {one.node for one in suffering if one.site not in lost and not facts.is_on_legacy_site(one)}:
        own = tuple(one for one in facts.instances if one.node == node)
        alone = replace(
            facts,
            instances=own,
            version={name: one for name, one in facts.version.items() if one.node == node},
            parts={site: part for site, part in facts.parts.items() if site in {one.site for one in own}},
            bidding=None,
            update=None,
        )
        harmed = {one.key for one in suffering if one.node == node}
        assert harmed <= {one.key for one in _harmed(reconcile(alone, time_of(step)))}, (
            f"{node} suffers for another"
        )


def check_eviction_keeps_files(step):
    facts = wanted_by(step)
    if facts.launching or facts.update or (facts.job and facts.job.whole):
        return
    retired = {instance.key for instance in step.plan.expected.instances if instance.retired}
    for instance in facts.current.values():
        taken_back = instance.machine.reclaimed and instance.key in step.running and not instance.leased
        paused_there = instance.cause == Cause.EVICTED and instance.status is AllocationStatus.TERMINATED
        evicted = taken_back or instance.paused or paused_there
        if evicted and instance.bound_to_machine and not (instance.retired or facts.is_outdated(instance)):
            assert instance.key not in retired, f"{instance.key} loses its files"


def steps_are_few(steps: list[Step]) -> None:
    at_once = Counter((step.deployment, step.at) for step in steps)
    assert max(at_once.values(), default=0) < STEPS_MAX / 2


def the_status_is_true(network: Network, deployment: Orchestrated) -> None:
    facts = deployment.observe()
    running = {one.key for _, each, one in network.executions() if each.rows.id == facts.id}
    assert running == {one.key for one in facts.instances if one.status is AllocationStatus.RUNNING}
    if facts.update is not None:
        assert facts.update.state in (UpdateState.PAUSED, UpdateState.HALTED), "an update does not end"
        assert facts.status is Status.UPDATING
        return
    # The instances of a bad version stay if going back has failed, too.
    flaws = {network.flaws.get(one.hash) for one in (*facts.version.values(), *facts.live)}
    hopeless = not flaws.isdisjoint((Flaw.NEVER_HEALTHY, Flaw.TOO_LARGE))
    if facts.status is Status.UPDATING and (hopeless or _needs_a_second_part(network, facts)):
        return
    if not standby.count_missing_standbys(facts):
        plan = reconcile(facts, network.now)
        assert plan.empty, f"{deployment} goes on: {list(map(str, plan.actions))}"
    facts = facts.primaries
    assert facts.status in (Status.RUNNING, Status.COMPLETED, Status.FAILED), (
        f"{deployment} is {facts.status}"
    )
    assert bool(running) == (facts.status is Status.RUNNING)
    if facts.status is Status.RUNNING:
        assert facts.desired is Desired.RUN
        assert not facts.missing
        busy = {one.node for one in facts.active}
        assert all(one.node in busy for one in facts.instances if can_relocate(one)), (
            "something lost has not moved"
        )
        broken = any(one.new and one.hash in network.flaws for one in facts.instances)
        assert hopeless or running == {one.key for one in facts.active if not (broken and one.new)}
        assert all(one.current for one in facts.instances if one.key in running)
        if others := [one.key for one in facts.active if facts.is_outdated(one)]:
            assert "going back has failed" in facts.reason or broken, f"{others} have another version"


def sites_hold_what_is_wanted(network: Network, deployment: Orchestrated) -> None:
    """A ledger has a line for each live instance of its site."""
    facts = deployment.rows
    for site in (one for one in network.sites.values() if one is not network.home):
        job = site.deployments.get(facts.id)
        held = {one.key for one in job.rows.live} if job else set()
        assert held == {one.key for one in facts.live if one.site == site.name}
        assert held or job is None or job.rows.ended, f"{job} has nothing, and is {job.rows.status}"
        assert held or site.name not in facts.parts or facts.parts[site.name].state is PartState.ENDED
    assert not any(one.cause == Cause.UNCONFIRMED for one in facts.instances)
    assert not (facts.ended and facts.live)


def the_status_follows_the_arrows(step: Step) -> None:
    before, after = step.plan.facts.status, step.plan.expected.status
    assert after is before or after in TRANSITIONS[before], f"{step.deployment}: {before} -> {after}"


def wanted_by(step: Step) -> DeploymentFacts:
    """Return the facts before a step with what it wants: it may go back, or begin a move."""
    facts, expected = step.plan.facts.primaries, step.plan.expected
    return replace(facts, version=expected.version, update=expected.update or facts.update)


def time_of(step: Step) -> datetime:
    return BEGIN + timedelta(seconds=step.at)


def _harmed(plan: StepPlan) -> list[Instance]:
    """Return the instances that were to run, and that the plan stops or counts as ended."""
    left = {one.key for one in plan.expected.active}
    return [one for one in plan.facts.active if one.desired is Desired.RUN and one.key not in left]


def stopped_by(step: Step) -> list[Instance]:
    """Return the instances that really run, and that the plan stops."""
    live = {one.key for one in step.plan.expected.live}
    return [one for one in _harmed(step.plan) if one.key in step.running and one.key in live]


def has_cause(step: Step, one: Instance) -> bool:
    """Say whether a named cause other than a successor stops an instance."""
    facts = step.plan.facts
    if facts.desired is Desired.STOP or one.machine.reclaimed:
        return True
    if (job := facts.job) is None:
        return facts.launching or facts.is_on_legacy_site(one)  # these are all or nothing
    return job.whole or (one.leased and time_of(step) > job.confirmed_at + timedelta(seconds=job.lease_s))


def _needs_a_second_part(network: Network, facts: DeploymentFacts) -> bool:
    """Say whether something can only be placed on a site that runs a whole part, and takes no second one."""
    busy = [one for one in facts.live if one.site and facts.parts[one.site].whole]
    bound = {one.node for one in busy} | {
        name for name, node in network.pins.items() if busy and node.site.whole
    }
    return not bound.isdisjoint(facts.list_ensemble_nodes(facts.missing))
