"""What an update promises beyond the six rules. Each check judges one step of an orchestrator."""

from __future__ import annotations

from datetime import timedelta

from deployments.engine.facts import DeploymentFacts
from deployments.engine.plan import FinishUpdate, PlacementAction
from deployments.engine.rules.phases import Phase
from deployments.engine.subjects import Instance
from deployments.rules.states import AllocationStatus, Desired, UpdateState
from deployments.spec.ensemble.model import CONTINUE
from tests.unit.deployments.engine.any_order.network import COPIES, Step
from tests.unit.deployments.engine.any_order.rules import has_cause, stopped_by, time_of, wanted_by


def a_start_first_service_keeps_serving(step: Step) -> None:
    facts, expected = wanted_by(step), step.plan.expected
    for one in _replaced(step):
        others = [new for new in facts.active if not facts.is_outdated(new)]
        moves = any(new.node == one.node and new.machine.id != one.machine.id for new in others)
        no_room = any(
            one.name in new.in_way or (new.name == one.name and facts.is_on_legacy_site(new))
            for new in others
        )
        if not (
            facts.version[one.name].gap(back=_back(facts)) or no_room or moves or _lenient(facts, one.name)
        ):
            successor = expected.current[one.name]
            assert successor.key != one.key, f"{one.key} is stopped before its successor runs"
            assert successor.up, f"{one.key} is stopped before its successor is up"


def copies_go_a_few_at_a_time(step: Step) -> None:
    """A copy's turn comes only while fewer than `parallelism` others are on their way or within their delay."""
    facts, expected = wanted_by(step), step.plan.expected
    begun = {one.name for one in _told_to_run(step) if facts.is_serving(one.name)}
    begun |= {one.name for one in _replaced(step) if expected.current[one.name].key == one.key}
    copies = [one for one in facts.live if one.name in COPIES]
    # Copies that leave their machine go together.
    if not (begun := begun & set(COPIES)) or len({one.machine.id for one in copies}) > 1:
        return
    policy = facts.resolve_update_policy(min(begun))
    rested_before = time_of(step) - timedelta(seconds=policy.delay_s)
    tried = (one for one in facts.on_trial if one in copies and one.desired is Desired.RUN)
    others = {one.name for one in tried if not (one.up_at and one.up_at <= rested_before)}
    on_their_way = begun if _lenient(facts, min(begun)) else begun | others
    assert not 0 < policy.parallelism < len(on_their_way), f"{sorted(on_their_way)} go at once"


def dependencies_go_first(step: Step) -> None:
    """A service that works is replaced only when what it depends on has the new version, and is up."""
    facts, expected = wanted_by(step), step.plan.expected
    for one in (one for one in _told_to_run(step) if facts.update and facts.is_serving(one.name)):
        for name in set(facts.version[one.name].spec.depends_on) - facts.held_back:
            needed = expected.current[name]
            if needed.desired is not Desired.STOP and not _lenient(facts, name):
                assert not facts.is_outdated(needed), f"{one.key} runs before the new {name}"
                assert needed.up or needed not in expected.primaries.on_trial, (
                    f"{one.key} runs before {name} is up"
                )


def nothing_starts_before_its_dependencies(step: Step) -> None:
    facts, expected = wanted_by(step), step.plan.expected
    waiting = {one.key for one in facts.live if not one.begun and not one.site}
    for one in (
        one for one in expected.live if one.key in waiting and one.begun and one.name in facts.version
    ):
        for name in facts.version[one.name].spec.depends_on:
            needed = expected.current.get(name)
            assert needed is None or needed.ready or not needed.active, f"{one.key} starts before {name}"


def a_completed_task_runs_again_only_if_it_has_changed(step: Step) -> None:
    facts = wanted_by(step)
    if facts.update is None or step.plan.expected.update is None:
        return
    done = (one for one in facts.current.values() if one.status is AllocationStatus.COMPLETED)
    for one in (
        one for one in done if not (facts.is_outdated(one) or one.retired or facts.is_on_legacy_site(one))
    ):
        assert not step.plan.expected.current[one.name].retired or one.phase is Phase.RESUMING, (
            f"{one.key} is retired"
        )
        assert not any(
            isinstance(each, PlacementAction) and not each.standby and one.name in each.names
            for each in step.plan.actions
        )


def an_update_is_done_when_its_version_works(step: Step) -> None:
    if any(isinstance(one, FinishUpdate) and one.state is UpdateState.DONE for one in step.plan.actions):
        facts = step.plan.expected
        assert not any(facts.is_outdated(one) for one in facts.primaries.active), (
            "the former version still runs"
        )
        for one in step.plan.facts.primaries.on_trial:
            now = facts.current[one.name]
            if not one.current and not step.plan.facts.current[one.name].active and step.plan.facts.move:
                continue  # a move leaves alone what has ended before its turn
            assert now.up or _lenient(step.plan.facts, one.name), f"{now.key} is not up"


def _replaced(step: Step) -> list[Instance]:
    """Return the instances that serve, and that an update stops for their successors."""
    facts = wanted_by(step)
    stopped = (one for one in stopped_by(step) if one.current and not has_cause(step, one))
    # Once going back has failed, only what is up is kept.
    kept = (one for one in stopped if one.up or step.plan.expected.update or not _back(facts))
    return [one for one in kept if facts.update and one.name in facts.version]


def _told_to_run(step: Step) -> list[Instance]:
    new = {one.key for one in step.plan.facts.instances if one.new and step.plan.facts.job is None}
    return [one for one in step.plan.expected.instances if one.key in new and one.desired is Desired.RUN]


def _back(facts: DeploymentFacts) -> bool:
    return facts.update is not None and facts.update.back


def _lenient(facts: DeploymentFacts, name: str) -> bool:
    policy = facts.resolve_update_policy(name)
    return policy.failure_action == CONTINUE or policy.max_failure_ratio > 0


CHECKS = (
    a_start_first_service_keeps_serving,
    copies_go_a_few_at_a_time,
    dependencies_go_first,
    nothing_starts_before_its_dependencies,
    a_completed_task_runs_again_only_if_it_has_changed,
    an_update_is_done_when_its_version_works,
)
