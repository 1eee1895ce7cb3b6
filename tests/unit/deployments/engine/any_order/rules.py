"""The invariants of docs/development/engine.md. They judge by facts and what really runs, never by a plan's reasons."""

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
    facts = get_target_facts(step)
    successors = [instance for instance in facts.active if not facts.is_outdated(instance)]
    ready = {
        instance.name
        for instance in successors
        if instance.key in step.prepared or instance.desired is Desired.RUN
    }
    complete = ready | {
        instance.name for instance in facts.current.values() if not (instance.active or instance.retired)
    }
    for instance in (instance for instance in list_stopped(step) if instance.current):
        replaced = facts.is_outdated(instance) and (
            instance.name in ready if instance.name in facts.version else True
        )
        dropped_early = (
            instance.name not in facts.version and not facts.version.keys() - facts.held_back <= complete
        )
        needed = any(instance.name in new.blocked_by and new.key in step.prepared for new in successors)
        assert has_cause(step, instance) or needed or (replaced and not dropped_early), (
            f"nothing justifies the stop of {instance.key}"
        )
    if any(isinstance(action, StopPredecessors) for action in step.plan.actions):
        prepared = {
            instance.name for instance in successors if instance.key in step.prepared or instance.prepared
        }
        assert prepared >= facts.version.keys(), "the former version is stopped too early"


def a_version_leaves_unchanged_instances_alone(step: Step) -> None:
    facts, expected = get_target_facts(step), step.plan.expected
    if facts.job is not None:
        return

    def unchanged(instance: Instance) -> bool:
        return (
            instance.name in facts.version
            and facts.version[instance.name].hash == instance.hash
            and not facts.is_misplaced(instance)
        )

    for instance in filter(unchanged, list_stopped(step)):
        assert has_cause(step, instance) or not instance.current, (
            f"{instance.key} has not changed, and is stopped"
        )
    staying = {
        instance.name
        for instance in expected.primaries.instances
        if unchanged(instance) and not (instance.retired or instance.paused)
    }
    for action in step.plan.actions:
        if isinstance(action, PlacementAction) and not action.standby:
            assert not staying.intersection(action.names), f"{action}: one of them has not changed"


def failures_affect_only_their_ensemble_node(step: Step) -> None:
    """What is done to an instance would also be done if the other ensemble nodes and their sites did not exist."""
    facts = step.plan.facts
    if facts.launching:
        return  # a launch is all or nothing
    lost = {site for site, part in step.plan.expected.parts.items() if part.lost_at}
    # An update is about the whole deployment.
    affected = [
        instance
        for instance in _list_deactivated(step.plan)
        if not (instance.phase in BESIDE or get_target_facts(step).is_outdated(instance))
    ]
    for node in {instance.node for instance in affected if instance.site not in lost}:
        own = tuple(instance for instance in facts.instances if instance.node == node)
        alone = replace(
            facts,
            instances=own,
            version={name: desired for name, desired in facts.version.items() if desired.node == node},
            parts={
                site: part
                for site, part in facts.parts.items()
                if site in {instance.site for instance in own}
            },
            bidding=None,
            update=None,
        )
        harmed = {instance.key for instance in affected if instance.node == node}
        assert harmed <= {
            instance.key for instance in _list_deactivated(reconcile(alone, get_step_time(step)))
        }, f"{node} suffers for another"


def check_eviction_keeps_files(step):
    facts = get_target_facts(step)
    if facts.launching or facts.update:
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
    running = {instance.key for _, owner, instance in network.executions() if owner.rows.id == facts.id}
    assert running == {
        instance.key for instance in facts.instances if instance.status is AllocationStatus.RUNNING
    }
    if facts.update is not None:
        assert facts.update.state in (UpdateState.PAUSED, UpdateState.HALTED), "an update does not end"
        assert facts.status is Status.UPDATING
        return
    # The instances of a bad version stay if going back has failed, too.
    flaws = {network.flaws.get(allocation.hash) for allocation in (*facts.version.values(), *facts.live)}
    hopeless = not flaws.isdisjoint((Flaw.NEVER_HEALTHY, Flaw.TOO_LARGE))
    if facts.status is Status.UPDATING and hopeless:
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
        busy = {instance.node for instance in facts.active}
        assert all(instance.node in busy for instance in facts.instances if can_relocate(instance)), (
            "something lost has not moved"
        )
        broken = any(instance.new and instance.hash in network.flaws for instance in facts.instances)
        assert hopeless or running == {
            instance.key for instance in facts.active if not (broken and instance.new)
        }
        assert all(instance.current for instance in facts.instances if instance.key in running)
        if others := [instance.key for instance in facts.active if facts.is_outdated(instance)]:
            assert "going back has failed" in str(facts.reason) or broken, f"{others} have another version"


def sites_hold_what_is_wanted(network: Network, deployment: Orchestrated) -> None:
    """A ledger has a line for each live instance of its site."""
    facts = deployment.rows
    for site in (site for site in network.sites.values() if site is not network.home):
        job = site.deployments.get(facts.id)
        held = {instance.key for instance in job.rows.live} if job else set()
        assert held == {instance.key for instance in facts.live if instance.site == site.name}
        assert held or job is None or job.rows.ended, f"{job} has nothing, and is {job.rows.status}"
        assert held or site.name not in facts.parts or facts.parts[site.name].state is PartState.ENDED
    assert not any(instance.cause == Cause.UNCONFIRMED for instance in facts.instances)
    assert not (facts.ended and facts.live)


def the_status_transitions_are_valid(step: Step) -> None:
    before, after = step.plan.facts.status, step.plan.expected.status
    assert after is before or after in TRANSITIONS[before], f"{step.deployment}: {before} -> {after}"


def get_target_facts(step: Step) -> DeploymentFacts:
    """Return the facts before a step with what it wants: it may go back, or begin a move."""
    facts, expected = step.plan.facts.primaries, step.plan.expected
    return replace(facts, version=expected.version, update=expected.update or facts.update)


def get_step_time(step: Step) -> datetime:
    return BEGIN + timedelta(seconds=step.at)


def _list_deactivated(plan: StepPlan) -> list[Instance]:
    """Return the instances that were to run, and that the plan stops or counts as ended."""
    left = {instance.key for instance in plan.expected.active}
    return [
        instance
        for instance in plan.facts.active
        if instance.desired is Desired.RUN and instance.key not in left
    ]


def list_stopped(step: Step) -> list[Instance]:
    """Return the instances that really run, and that the plan stops."""
    live = {instance.key for instance in step.plan.expected.live}
    return [
        instance
        for instance in _list_deactivated(step.plan)
        if instance.key in step.running and instance.key in live
    ]


def has_cause(step: Step, instance: Instance) -> bool:
    """Return whether a named cause other than a successor stops an instance."""
    facts = step.plan.facts
    if facts.desired is Desired.STOP or instance.machine.reclaimed:
        return True
    if (job := facts.job) is None:
        return facts.launching  # a launch is all or nothing
    return instance.leased and get_step_time(step) > job.confirmed_at + timedelta(seconds=job.lease_s)
