"""Runs an action in a thread until it yields a report, and resumes it once the runner has stored the report."""

import logging
from collections.abc import Callable, Mapping
from contextvars import Context
from typing import Final

from deployments.allocations.rules.assignments import InstanceReport, ReportReceipt
from deployments.monitoring.tracing import trace_deployment
from node.logger.rules.context import bind_log_ids
from node.workers.stopping import Interrupted, raise_if_stopping
from workers.runner import readiness, start_actions, stop_actions
from workers.runner.job import ActionSteps, InstanceWork
from workers.runner.reconcile import ActionKind, NodeAction

logger = logging.getLogger(__name__)
ACTIONS: Final[Mapping[ActionKind, Callable[[InstanceWork], ActionSteps | None]]] = {
    ActionKind.PREPARE: start_actions.prepare_instance,
    ActionKind.START: start_actions.start_instance,
    ActionKind.SETTLE: readiness.record_ready_instances,
    ActionKind.STOP: stop_actions.stop_instance,
    ActionKind.DRAIN: stop_actions.stop_instance,
    ActionKind.COLLECT: stop_actions.collect_exited_instance,
}


class RunningAction:
    """An action in one of three states: running in a thread, waiting for its `report` to be stored, or `done`."""

    def __init__(self, action: NodeAction, job: InstanceWork, request_id: str) -> None:
        self.action = action
        self.job = job
        self.request_id = request_id
        self._context = Context()  # carries the log ids and the trace span across threads
        self.report: InstanceReport | None = None
        self.done = False
        self.stored_progress = job.progress
        self.removing = False  # its exit is reported, but its execution may still exist
        self._steps = self._run_traced()

    def __str__(self) -> str:
        return f"{self.action.kind} of {self.action.subject}"

    def resume(self, receipt: ReportReceipt | None) -> None:
        """Run the action until its next report or its end. After an error, the next sweep retries it."""
        try:
            # Leave the context before setting `report`. Another thread may resume the action as soon as the runner
            # sees the report, and only one thread at a time can be in a context.
            self.report = self._context.run(self._run_to_next_report, receipt)
            return
        except StopIteration:
            pass
        except Interrupted:
            self.job.retry_later()
        except Exception:
            logger.exception("%s", self)
            self.job.retry_later(self.job.progress)
        # Set last: the runner reads `job` without a lock as soon as it sees `done`.
        self.done = True

    def discard_report(self) -> None:
        """Drop a report that could not be stored. An action that waits for its receipt is aborted and retried."""
        self.stored_progress = self.job.progress
        if self.report is not None:
            self._context.run(self._steps.close)
            self.job.retry_later(self.job.progress)
            self.report = None
            self.removing = False
            self.done = True
            self.job.wake_runner()

    def _run_to_next_report(self, receipt: ReportReceipt | None) -> InstanceReport:
        return next(self._steps) if receipt is None else self._steps.send(receipt)

    def _run_traced(self) -> ActionSteps:
        allocation = self.job.allocation
        with (
            bind_log_ids(
                request=self.request_id, allocation=allocation.public_id, deployment=allocation.deployment_id
            ),
            trace_deployment(f"allocation_{self.action.kind}", allocation.deployment_id),
        ):
            raise_if_stopping()
            steps = ACTIONS[self.action.kind](self.job)
            if steps is not None:  # SETTLE is a plain function
                yield from steps
