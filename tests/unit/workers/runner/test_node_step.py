"""The pure step of a node, for any assignments and any order in which its actions end."""

import subprocess
import sys
from collections import Counter
from dataclasses import replace
from datetime import UTC, datetime, timedelta

from hypothesis import given
from hypothesis import strategies as st

from deployments.allocations.rules.assignments import Assignment, DesiredAction
from tests.support.require import ROOT
from workers.runner.reconcile import ActionKind, NodeAction, NodeState, reconcile_node

NOW = datetime(2026, 1, 1, tzinfo=UTC)
SECOND = timedelta(seconds=1)
LIMITS = {ActionKind.START: 4, ActionKind.STOP: 2, ActionKind.DRAIN: 2, ActionKind.SETTLE: 1}


def make_assignment(key: str, wish: DesiredAction, **more) -> Assignment:
    usual = {"deployment_id": "shop", "due_at": NOW, "running": wish is DesiredAction.RUN, "holder": ("ann",)}
    return Assignment(key=key, execution_id=f"{key}-1", wish=wish, **usual | more)


@st.composite
def situations(draw) -> tuple[list[Assignment], frozenset[str]]:
    assignments = []
    for number in range(draw(st.integers(0, 12))):
        wish = draw(st.sampled_from(DesiredAction))
        more = {
            "deployment_id": draw(st.sampled_from(["shop", "blog"])),
            "due_at": draw(st.sampled_from([NOW, NOW, NOW + SECOND, None])),
            "holder": draw(st.sampled_from([("ann",), ("site", "bob"), ("site", "kim")])),
            "level": draw(st.integers(0, 2)),
            "running": wish is DesiredAction.RUN or (wish is DesiredAction.STOP and draw(st.booleans())),
            "restarting": draw(st.booleans()),
        }
        assignments.append(make_assignment(f"a{number}", wish, **more))
    return assignments, frozenset(
        assignment.execution_id for assignment in assignments if draw(st.integers(0, 3)) == 0
    )


@given(situations(), st.randoms(use_true_random=False))
def test_each_due_action_runs_once_within_lane_limits(situation, chance):
    assignments, ended = situation
    left, in_progress, now, begun = list(assignments), list[NodeAction](), NOW, Counter()
    while True:
        node = NodeState(limits=LIMITS, ended=ended, in_progress=in_progress)
        step = reconcile_node(left, node, now)
        in_progress = [*in_progress, *step.to_start]
        begun.update(action.assignment.key for action in step.to_start)
        assert not step.to_cancel
        assert not reconcile_node(left, replace(node, in_progress=in_progress), now).to_start
        assert len({action.subject for action in in_progress}) == len(in_progress)
        lanes = Counter(action.lane for action in in_progress)
        assert all(lanes[lane] <= limit for lane, limit in LIMITS.items())
        for action in step.to_start:
            assignment = action.assignment
            assert (action.kind is ActionKind.COLLECT) == (
                assignment.running and assignment.execution_id in ended
            )
            assert action.kind is ActionKind.COLLECT or assignment.due_at <= now
        if in_progress:
            left.remove(in_progress.pop(chance.randrange(len(in_progress))).assignment)
        elif step.next_at:
            assert step.next_at > now
            now = step.next_at
        else:
            break
    due = [
        assignment.key
        for assignment in assignments
        if assignment.due_at or (assignment.running and assignment.execution_id in ended)
    ]
    assert begun == Counter(due)


@given(situations())
def test_hanging_starts_do_not_delay_stops_or_collection(situation):
    assignments, ended = situation
    hanging = [
        make_assignment(f"pull{number}", DesiredAction.START, deployment_id="big") for number in range(9)
    ]
    busy = NodeState(
        limits=LIMITS,
        ended=ended,
        in_progress=[NodeAction(ActionKind.START, assignment) for assignment in hanging],
    )
    steps = (
        reconcile_node([*hanging, *assignments], busy, NOW),
        reconcile_node(assignments, replace(busy, in_progress=()), NOW),
    )
    beside, alone = (
        [action for action in step.to_start if action.lane is not ActionKind.START] for step in steps
    )
    assert beside == alone


def test_draining_replicas_do_not_delay_stops_or_collection():
    draining = [
        NodeAction(ActionKind.DRAIN, make_assignment(f"old{number}", DesiredAction.DRAIN, running=True))
        for number in range(2)
    ]
    crashed, stopped = (
        make_assignment("a", DesiredAction.RUN),
        make_assignment("b", DesiredAction.STOP, holder=("bob",)),
    )
    node = NodeState(limits=LIMITS, ended={crashed.execution_id}, in_progress=draining)
    step = reconcile_node([crashed, stopped], node, NOW)
    assert step.to_start == [NodeAction(ActionKind.COLLECT, crashed), NodeAction(ActionKind.STOP, stopped)]


def test_one_user_cannot_fill_the_start_lane():
    many = [make_assignment(f"a{number}", DesiredAction.START) for number in range(9)]
    step = reconcile_node(
        [*many, make_assignment("b", DesiredAction.START, holder=("bob",))], NodeState(limits=LIMITS), NOW
    )
    assert [action.subject for action in step.to_start] == ["a0", "a1", "b"]


def test_start_is_cancelled_when_instance_is_stopped_or_unassigned():
    stopped, forgotten, wanted = (
        NodeAction(ActionKind.START, make_assignment(key, DesiredAction.START)) for key in "abc"
    )
    node = NodeState(limits=LIMITS, in_progress=[stopped, forgotten, wanted])
    step = reconcile_node([make_assignment("a", DesiredAction.STOP), wanted.assignment], node, NOW)
    assert (step.to_start, step.to_cancel) == ([], [stopped, forgotten])


def test_restart_waits_until_ended_dependency_is_collected():
    app, base = (
        make_assignment("app", DesiredAction.START, level=1, restarting=True),
        make_assignment("base", DesiredAction.RUN, due_at=None),
    )
    step = reconcile_node([app, base], NodeState(limits=LIMITS, ended={base.execution_id}), NOW)
    assert step.to_start == [NodeAction(ActionKind.COLLECT, base)]
    assert not reconcile_node([app, base], NodeState(limits=LIMITS, in_progress=step.to_start), NOW).to_start


def test_postponed_start_does_not_delay_a_stop():
    node = NodeState(limits=LIMITS, paused={(ActionKind.START, "a"): NOW + SECOND})
    waits = reconcile_node([make_assignment("a", DesiredAction.START)], node, NOW)
    assert (waits.to_start, waits.next_at) == ([], NOW + SECOND)
    assert reconcile_node([make_assignment("a", DesiredAction.STOP)], node, NOW).to_start


def test_reconcile_module_does_not_import_django():
    program = "import sys, workers.runner.reconcile; sys.exit('django' in sys.modules)"
    assert subprocess.run([sys.executable, "-c", program], cwd=ROOT, check=False).returncode == 0
