"""The invariants of docs/development/engine.md that one step can break. They judge by facts, never by reasons."""

from dataclasses import replace

from deployments.engine.plan import (
    ActivateStandby,
    FinishUpdate,
    PlacementAction,
    RequestBids,
    StopPredecessors,
)
from deployments.engine.reconcile import reconcile
from deployments.engine.rules.phases import BESIDE
from deployments.engine.subjects import Instance
from deployments.rules.failures import Cause
from deployments.rules.states import TRANSITIONS, AllocationStatus, Desired, UpdateState
from tests.simulation.search.steps import Step, get_target_facts, has_cause, list_deactivated, list_stopped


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
        for instance in list_deactivated(step.plan)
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
        assert harmed <= {instance.key for instance in list_deactivated(reconcile(alone, step.now))}, (
            f"{node} suffers for another"
        )


def an_eviction_keeps_files(step: Step) -> None:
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


def the_status_transitions_are_valid(step: Step) -> None:
    before, after = step.plan.facts.status, step.plan.expected.status
    assert after is before or after in TRANSITIONS[before], f"{before} -> {after}"


def a_standby_never_runs_before_activation(step: Step) -> None:
    for instance in step.plan.expected.spares:
        assert instance.desired is not Desired.RUN, f"{instance.key} is told to run"
        assert not instance.begun, f"{instance.key} has begun"


def standbys_replace_only_displaced_primaries(step: Step) -> None:
    """A standby has no data, so it takes over nothing that has just failed, or that an update has stopped."""
    facts = step.plan.facts
    for action in (action for action in step.plan.actions if isinstance(action, ActivateStandby)):
        there = [
            instance for instance in step.plan.expected.instances if instance.node == action.instances[0].node
        ]
        lost = any(instance.cause == Cause.NODE_LOST for instance in there if not instance.spare)
        over = facts.update is None or step.plan.expected.update is None  # it may end in this step
        assert lost or (over and facts.bidding is not None), str(action)
        assert (
            all(facts.version[instance.name].hash == instance.hash for instance in action.instances)
            or facts.update
        )


def a_lost_primary_asks_for_no_bids_while_a_standby_is_ready(step: Step) -> None:
    facts = step.plan.expected
    for action in (
        action for action in step.plan.actions if isinstance(action, RequestBids) and not action.standby
    ):
        for node in set(facts.list_ensemble_nodes(action.names)) - {
            instance.node for instance in facts.primaries.active
        }:
            before = (
                instance
                for instance in facts.current.values()
                if instance.node == node and instance.name in action.names
            )
            spares = (
                instance
                for instance in facts.spares
                if instance.node == node and not facts.is_unreachable(instance)
            )
            if facts.update is None and any(instance.cause == Cause.NODE_LOST for instance in before):
                assert not any(map(facts.is_prepared, spares)), f"the standby of {node} is passed over"


def the_source_goes_only_when_the_target_is_up(step: Step) -> None:
    facts = step.plan.facts
    done = any(
        isinstance(action, FinishUpdate) and action.state is UpdateState.DONE for action in step.plan.actions
    )
    for name, origin in facts.move.origins.items() if done and facts.move else ():
        there = [instance for instance in step.plan.expected.primaries.instances if instance.node == name]
        assert not any(instance.active and instance.machine.id == origin.id for instance in there), (
            f"{name} has not left"
        )
        assert all(instance.up for instance in step.plan.expected.primaries.active if instance in there), (
            f"{name} is not up"
        )


CHECKS = (
    only_a_prepared_successor_stops_what_works,
    a_version_leaves_unchanged_instances_alone,
    failures_affect_only_their_ensemble_node,
    an_eviction_keeps_files,
    the_status_transitions_are_valid,
    a_standby_never_runs_before_activation,
    standbys_replace_only_displaced_primaries,
    a_lost_primary_asks_for_no_bids_while_a_standby_is_ready,
    the_source_goes_only_when_the_target_is_up,
)
