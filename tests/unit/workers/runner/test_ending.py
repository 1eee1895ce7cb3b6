"""How an allocation ends on its machine, and what its deployment says meanwhile."""

from types import SimpleNamespace

import pytest
from django.utils import timezone

from deployments.allocations.rules.assignments import DesiredAction
from deployments.allocations.services.assignments import list_node_assignments
from deployments.engine.advance import deployment_advance
from deployments.engine.desired_state import set_grace_period
from deployments.models import Allocation, Deployment
from deployments.rules import states
from tests.support import runner as run
from tests.support.deployments import factories
from workers.executors.base import Cause, Execution, ExecutionState
from workers.runner import reconciliation, stop_actions, sync

pytestmark = pytest.mark.ci

DRAINS = {"drain_period": "5m"}


@pytest.mark.django_db
def test_deployment_ends_after_its_last_execution_is_removed(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    node = factories.make_node()
    tree = factories.make_ensemble({name: factories.make_allocation() for name in ("one", "two")})
    deployment = factories.submit_ensemble(node, factories.make_owner(), tree)
    while deployment_advance(deployment.pk) != states.PROVISIONING:
        pass
    one, two = Allocation.objects.order_by("name")
    assert factories.started(one) and factories.started(two)
    seen: list[tuple[str, bool]] = []

    def remove(execution_id: str) -> None:
        if execution_id == one.execution_id:
            # The other one ends, and is gone, while this one is still being removed.
            runner.record_exits([two.execution_id])
            for _ in range(3):
                runner.run_pass()
        seen.append((execution_id, Deployment.objects.get().status in states.TERMINAL))

    def inspect(execution_id: str) -> Execution:
        return Execution(
            execution_id, "", deployment.pk, ExecutionState.EXITED, exit_code=0, cause=Cause.COMPLETED
        )

    executor = SimpleNamespace(
        inspect=inspect, remove=remove, remove_deployment=lambda *_: None, rescue_volumes=lambda *_: None
    )
    monkeypatch.setattr(stop_actions, "get_allocation_executor", lambda _: executor)
    monkeypatch.setattr(stop_actions, "store_attempt_log", lambda _: None)
    runner = run.InlineRunner(node.pk)
    runner.record_exits([one.execution_id])
    runner.sync()
    assert seen == [(two.execution_id, False), (one.execution_id, False)]
    assert Deployment.objects.get().status == states.COMPLETED


@pytest.mark.django_db
@pytest.mark.parametrize("ended_meanwhile", [False, True])
def test_removal_triggers_cleanup_only_if_deployment_already_ended(
    monkeypatch: pytest.MonkeyPatch, ended_meanwhile: bool
) -> None:
    deployment = factories.submit_ensemble(
        factories.make_node(),
        factories.make_owner(),
        factories.make_ensemble({"one": factories.make_allocation()}),
    )
    deployment_advance(deployment.pk)
    row = Allocation.objects.get()
    assert factories.started(row)
    cleaned: list[str] = []
    executor = SimpleNamespace(
        inspect=lambda key: Execution(
            key, "", deployment.pk, ExecutionState.EXITED, exit_code=0, cause=Cause.COMPLETED
        ),
        remove=lambda _: ended_meanwhile and deployment_advance(deployment.pk),
        rescue_volumes=lambda *_: None,
    )
    monkeypatch.setattr(stop_actions, "get_allocation_executor", lambda _: executor)
    monkeypatch.setattr(stop_actions, "store_attempt_log", lambda _: None)
    monkeypatch.setattr(sync, "wake_nodes", lambda changed, task: cleaned.extend(key for _, key in changed))
    run.collect_execution(row.execution_id)
    assert (Deployment.objects.get().status, cleaned) == (states.COMPLETED, [deployment.pk] * ended_meanwhile)


def running(kind="task", **execution):
    allocation = factories.make_allocation(kind)
    allocation["execution"] |= execution
    deployment = factories.submit_ensemble(
        factories.make_node(), factories.make_owner(), factories.make_ensemble({"one": allocation})
    )
    while deployment_advance(deployment.pk) != states.PROVISIONING:
        pass
    assert factories.started(Allocation.objects.get())
    return Allocation.objects.get()


@pytest.mark.django_db
def test_task_completed_before_its_stop_is_not_rerun(monkeypatch):
    row = running()
    Allocation.objects.update(desired=states.Desired.RETIRE)
    ended = Execution(
        row.execution_id, "", row.deployment_id, ExecutionState.EXITED, exit_code=0, cause=Cause.COMPLETED
    )
    nothing = dict.fromkeys(("remove", "remove_deployment", "rescue_volumes"), lambda *_: None)
    monkeypatch.setattr(
        stop_actions, "get_allocation_executor", lambda _: SimpleNamespace(stop=lambda *_: ended, **nothing)
    )
    monkeypatch.setattr(stop_actions, "store_attempt_log", lambda _: None)
    run.stop_allocation(row.pk)
    assert list(Allocation.objects.values_list("status", "desired")) == [("completed", "run")]


@pytest.mark.django_db
def test_action_can_restart_before_its_previous_thread_has_returned(monkeypatch):
    row, removed, spawned = running("task"), [], []
    exited = Execution(
        row.execution_id, "", row.deployment_id, ExecutionState.EXITED, exit_code=0, cause=Cause.COMPLETED
    )
    executor = SimpleNamespace(
        inspect=lambda _: exited,
        remove=removed.append,
        remove_deployment=lambda *_: None,
        rescue_volumes=lambda *_: None,
    )
    monkeypatch.setattr(stop_actions, "get_allocation_executor", lambda _: executor)
    monkeypatch.setattr(stop_actions, "store_attempt_log", lambda _: None)
    runner = sync.NodeRunner(row.node_id, spawn=spawned.append)

    def run_other_threads():
        runner.run_pass()
        while spawned:
            spawned.pop(0)()

    # On a busy machine, a thread can lose the processor right after it has notified the loop.
    monkeypatch.setattr(runner, "_notify", run_other_threads)
    runner.record_exits([row.execution_id])
    run_other_threads()
    assert removed == [row.execution_id]
    assert runner.is_idle


@pytest.mark.django_db
def test_kill_interrupts_a_graceful_stop(monkeypatch):
    row, killed = running("service"), []
    Allocation.objects.update(desired=states.Desired.STOP)
    executor = SimpleNamespace(kill=lambda execution_id, *_: killed.append(execution_id))
    monkeypatch.setattr(reconciliation, "get_executors", lambda _: {row.executor: executor})
    runner = sync.NodeRunner(row.node_id, spawn=lambda work: None)  # its stop never ends
    runner.run_pass()
    reconciliation.resume_pending_work(row.node, runner)
    assert not killed
    set_grace_period(Allocation.objects.all(), 0)
    reconciliation.resume_pending_work(row.node, runner)
    assert killed == [row.execution_id]


@pytest.mark.django_db
@pytest.mark.parametrize(
    ("desired", "execution", "wish"),
    [
        ("retire", DRAINS, DesiredAction.DRAIN),
        ("stop", DRAINS, DesiredAction.STOP),
        ("retire", {}, DesiredAction.STOP),
    ],
)
def test_only_retired_services_use_the_drain_lane(desired, execution, wish):
    row = running("service", **execution)
    Allocation.objects.update(desired=desired)
    assert [one.wish for one in list_node_assignments(row.node_id, (), timezone.now())] == [wish]
