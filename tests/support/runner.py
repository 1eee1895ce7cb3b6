"""The real runner of a node, with its passes and all its actions in the thread of the test."""

from collections.abc import Callable

from deployments.allocations.rules.assignments import Assignment, DesiredAction
from deployments.models import Allocation
from deployments.rules.progress import NO_PROGRESS, Progress
from node.models import Node
from workers.runner import reconciliation
from workers.runner.action import RunningAction
from workers.runner.reconcile import ActionKind, NodeAction
from workers.runner.start_actions import start_instance
from workers.runner.sync import NodeRunner


class InlineRunner(NodeRunner):
    """It sees only the assignments that `chosen` accepts. A wake-up is a pass at once."""

    def __init__(self, node_id, chosen: Callable[[Assignment], bool] = lambda assignment: True) -> None:
        super().__init__(node_id, spawn=lambda work: work())
        self.chosen = chosen

    def load_assignments(self, ended, now):
        return list(filter(self.chosen, super().load_assignments(ended, now)))

    def wake(self) -> None:
        self.sync()


def _once(node_id, chosen: Callable[[Assignment], bool]) -> InlineRunner:
    """Return a runner that leaves the next attempts to its successor."""
    attempts: dict[str, str] = {}

    def first(assignment: Assignment) -> bool:
        return (
            chosen(assignment)
            and attempts.setdefault(assignment.key, assignment.execution_id) == assignment.execution_id
        )

    return InlineRunner(node_id, first)


def make_start_action(allocation: Allocation, progress: Progress = NO_PROGRESS) -> RunningAction:
    """Return a start that has not begun, and that no runner knows."""
    assignment = Assignment(
        key=allocation.pk,
        deployment_id=allocation.deployment_id,
        execution_id=allocation.execution_id,
        wish=DesiredAction.START,
        due_at=None,
    )
    planned = NodeAction(ActionKind.START, assignment)
    return RunningAction(
        planned, start_instance, allocation, progress=progress, wake_runner=lambda: None, request_id=""
    )


def start_allocation(key: str) -> None:
    """Prepare or start an instance, and collect it if it has ended by then."""
    _once(Allocation.objects.get(pk=key).node_id, lambda one: one.key == key).sync()


def stop_allocation(key: str) -> None:
    _once(
        Allocation.objects.get(pk=key).node_id,
        lambda one: one.key == key and one.wish in (DesiredAction.STOP, DesiredAction.DRAIN),
    ).sync()


def collect_execution(execution_id: str) -> None:
    """Tell the node of the end of an execution, which it then looks at."""
    for node_id in Allocation.objects.filter(execution_id=execution_id).values_list("node", flat=True):
        told = [execution_id]
        runner = _once(
            node_id, lambda one, told=told: one.running and one.execution_id in told and not told.clear()
        )
        runner.record_exits([execution_id])
        runner.sync()


def resume_work(node: Node, chosen: Callable[[Assignment], bool] = lambda assignment: True) -> None:
    reconciliation.resume_pending_work(node, _once(node.pk, chosen))


def reconcile_executions(node: Node) -> None:
    """Compare rows and executions, and collect those that have ended."""
    runner = InlineRunner(node.pk)
    runner.chosen = lambda one: one.running and one.execution_id in runner._ended
    reconciliation.reconcile_executions(node, runner)
