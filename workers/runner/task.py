"""An action under way: it runs in a thread until it has a report, and goes on when a pass has stored that."""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping
from contextvars import Context
from typing import Final

from deployments.lifecycle.allocation.rules.assignments import InstanceReport, ReportReceipt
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
    """Either a thread works on it, or its `report` waits for a pass, or it is `done`."""

    def __init__(self, action: NodeAction, job: InstanceWork, request: str) -> None:
        self.action, self.job, self.request = action, job, request
        self.context = Context()  # its log ids and its span outlast the change of threads
        self.report: InstanceReport | None = None
        self.done = False
        self.stored_progress = job.progress
        self.removing = False  # its end is stored, and its execution is still there
        self._steps = self._run_traced()

    def __str__(self) -> str:
        return f"{self.action.verb} of {self.action.subject}"

    def resume(self, receipt: ReportReceipt | None) -> None:
        """Work until the next report, or to the end. After a fault, the sweep has the action repeated."""
        try:
            self.report = next(self._steps) if receipt is None else self._steps.send(receipt)
            return
        except StopIteration:
            pass
        except Interrupted:
            self.job.wait()
        except Exception:
            logger.exception("%s", self)
            self.job.wait(self.job.progress)
        self.done = True

    def discard_report(self) -> None:
        """Drop what the site cannot store. The action is repeated if it has waited for that."""
        self.stored_progress = self.job.progress
        if self.report is not None:
            self.context.run(self._steps.close)
            self.job.wait(self.job.progress)
            self.report, self.removing, self.done = None, False, True
            self.job.ring()

    def _run_traced(self) -> ActionSteps:
        allocation = self.job.allocation
        with (
            bind_log_ids(
                request=self.request, allocation=allocation.public_id, deployment=allocation.deployment_id
            ),
            trace_deployment(f"allocation_{self.action.verb}", allocation.deployment_id),
        ):
            raise_if_stopping()
            yield from ACTIONS[self.action.verb](self.job) or ()
