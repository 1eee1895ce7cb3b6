"""What an update promises beyond the six rules. Each check judges one step of an orchestrator."""

from datetime import timedelta

from deployments.engine.facts import DeploymentFacts
from deployments.engine.plan import FinishUpdate, PlacementAction
from deployments.engine.rules.phases import Phase
from deployments.engine.subjects import Instance
from deployments.ensemble.model import CONTINUE
from deployments.rules.states import AllocationStatus, Desired, UpdateState
from tests.simulation.search.shop import REPLICAS
from tests.simulation.search.steps import Step, get_target_facts, has_cause, list_stopped


def a_start_first_service_keeps_serving(step: Step) -> None:
    facts, expected = get_target_facts(step), step.plan.expected
    for instance in _list_replaced(step):
        others = [new for new in facts.active if not facts.is_outdated(new)]
        moves = any(new.node == instance.node and new.machine.id != instance.machine.id for new in others)
        lacks_capacity = any(instance.name in new.blocked_by for new in others)
        if not (
            facts.version[instance.name].gap(back=_is_rolling_back(facts))
            or lacks_capacity
            or moves
            or _tolerates_failures(facts, instance.name)
        ):
            successor = expected.current[instance.name]
            assert successor.key != instance.key, f"{instance.key} is stopped before its successor runs"
            assert successor.up, f"{instance.key} is stopped before its successor is up"


def replicas_respect_parallelism(step: Step) -> None:
    """A replica is replaced only while fewer than `parallelism` others are starting or within their delay."""
    facts, expected = get_target_facts(step), step.plan.expected
    begun = {instance.name for instance in _list_dispatched(step) if facts.is_serving(instance.name)}
    begun |= {
        instance.name
        for instance in _list_replaced(step)
        if expected.current[instance.name].key == instance.key
    }
    replicas = [instance for instance in facts.live if instance.name in REPLICAS]
    # Replicas that leave their machine go together.
    if not (begun := begun & set(REPLICAS)) or len({instance.machine.id for instance in replicas}) > 1:
        return
    policy = facts.resolve_update_policy(min(begun))
    rested_before = step.now - timedelta(seconds=policy.delay_s)
    tried = (
        instance for instance in facts.on_trial if instance in replicas and instance.desired is Desired.RUN
    )
    others = {instance.name for instance in tried if not (instance.up_at and instance.up_at <= rested_before)}
    in_progress = begun if _tolerates_failures(facts, min(begun)) else begun | others
    assert not 0 < policy.parallelism < len(in_progress), f"{sorted(in_progress)} go at once"


def dependencies_go_first(step: Step) -> None:
    """A service that works is replaced only when what it depends on has the new version, and is up."""
    facts, expected = get_target_facts(step), step.plan.expected
    for instance in (
        instance for instance in _list_dispatched(step) if facts.update and facts.is_serving(instance.name)
    ):
        for name in set(facts.version[instance.name].spec.depends_on) - facts.held_back:
            needed = expected.current[name]
            if needed.desired is not Desired.STOP and not _tolerates_failures(facts, name):
                assert not facts.is_outdated(needed), f"{instance.key} runs before the new {name}"
                assert needed.up or needed not in expected.primaries.on_trial, (
                    f"{instance.key} runs before {name} is up"
                )


def nothing_starts_before_its_dependencies(step: Step) -> None:
    facts, expected = get_target_facts(step), step.plan.expected
    waiting = {instance.key for instance in facts.live if not instance.begun and not instance.site}
    for instance in (
        instance
        for instance in expected.live
        if instance.key in waiting and instance.begun and instance.name in facts.version
    ):
        for name in facts.version[instance.name].spec.depends_on:
            needed = expected.current.get(name)
            assert needed is None or needed.ready or not needed.active, f"{instance.key} starts before {name}"


def a_completed_task_runs_again_only_if_it_has_changed(step: Step) -> None:
    facts = get_target_facts(step)
    if facts.update is None or step.plan.expected.update is None:
        return
    done = (instance for instance in facts.current.values() if instance.status is AllocationStatus.COMPLETED)
    for instance in (instance for instance in done if not (facts.is_outdated(instance) or instance.retired)):
        assert not step.plan.expected.current[instance.name].retired or instance.phase is Phase.RESUMING, (
            f"{instance.key} is retired"
        )
        assert not any(
            isinstance(action, PlacementAction) and not action.standby and instance.name in action.names
            for action in step.plan.actions
        )


def an_update_is_done_when_its_version_works(step: Step) -> None:
    if any(
        isinstance(action, FinishUpdate) and action.state is UpdateState.DONE for action in step.plan.actions
    ):
        facts = step.plan.expected
        assert not any(facts.is_outdated(instance) for instance in facts.primaries.active), (
            "the former version still runs"
        )
        for instance in step.plan.facts.primaries.on_trial:
            now = facts.current[instance.name]
            if (
                not instance.current
                and not step.plan.facts.current[instance.name].active
                and step.plan.facts.move
            ):
                continue  # a move leaves alone what has ended before its turn
            assert now.up or _tolerates_failures(step.plan.facts, instance.name), f"{now.key} is not up"


def _list_replaced(step: Step) -> list[Instance]:
    """Return the instances that serve, and that an update stops for their successors."""
    facts = get_target_facts(step)
    stopped = (
        instance for instance in list_stopped(step) if instance.current and not has_cause(step, instance)
    )
    # Once going back has failed, only what is up is kept.
    kept = (
        instance
        for instance in stopped
        if instance.up or step.plan.expected.update or not _is_rolling_back(facts)
    )
    return [instance for instance in kept if facts.update and instance.name in facts.version]


def _list_dispatched(step: Step) -> list[Instance]:
    new = {
        instance.key for instance in step.plan.facts.instances if instance.new and step.plan.facts.job is None
    }
    return [
        instance
        for instance in step.plan.expected.instances
        if instance.key in new and instance.desired is Desired.RUN
    ]


def _is_rolling_back(facts: DeploymentFacts) -> bool:
    return facts.update is not None and facts.update.back


def _tolerates_failures(facts: DeploymentFacts, name: str) -> bool:
    policy = facts.resolve_update_policy(name)
    return policy.failure_action == CONTINUE or policy.max_failure_ratio > 0


CHECKS = (
    a_start_first_service_keeps_serving,
    replicas_respect_parallelism,
    dependencies_go_first,
    nothing_starts_before_its_dependencies,
    a_completed_task_runs_again_only_if_it_has_changed,
    an_update_is_done_when_its_version_works,
)
