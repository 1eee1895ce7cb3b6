"""Runs an action in a thread until it yields a report, and resumes it once the runner has stored the report."""

import logging
import time
from collections.abc import Callable, Generator
from contextvars import Context
from dataclasses import replace
from typing import Final, TypedDict

from capabilities.config.numbers import NUMBERS
from deployments.allocations.rules.assignments import InstanceReport, ReportReceipt
from deployments.models import Allocation
from deployments.monitoring.tracing import trace_deployment
from deployments.rules.progress import NO_PROGRESS, Progress, ProgressKind
from node.logger.rules.context import bind_log_ids
from node.workers.stopping import Interrupted, raise_if_stopping
from workers.runner.reconcile import NodeAction

logger = logging.getLogger(__name__)
# An action is a generator. It yields a report and is resumed with a receipt once the report is stored.
ActionSteps = Generator[InstanceReport, ReportReceipt]
PROGRESS_EVERY_S: Final = 0.5
# A retry runs through the steps that it has done before within this time. That is no progress.
REPEATED_STEPS_S: Final = 3.0


class AttemptFields(TypedDict):
    """The fields that identify the attempt in every report."""

    key: str
    deployment_id: str
    attempt: int


def build_attempt_fields(allocation: Allocation) -> AttemptFields:
    """Return the report fields for an instance's current attempt."""
    return AttemptFields(
        key=allocation.pk, deployment_id=allocation.deployment_id, attempt=allocation.attempt
    )


class RunningAction:
    """An action in one of three states: running in a thread, waiting for its `report` to be stored, or `done`.

    The function `perform` does the work, and gets this object. `allocation` was loaded when the action started and is
    not refreshed.
    """

    def __init__(
        self,
        planned: NodeAction,
        perform: Callable[[RunningAction], ActionSteps | None],
        allocation: Allocation,
        *,
        progress: Progress,
        wake_runner: Callable[[], object],
        request_id: str,
    ) -> None:
        self.planned = planned
        self.allocation = allocation
        self.request_id = request_id
        # `perform` sets these.
        self.progress = progress
        self.ended: list[str] = []  # ids of executions found to have ended
        self.pause_s = 0.0  # delay before this action may be repeated
        self.needs_advance = False  # whether the engine should advance the deployment
        # `resume` sets these.
        self.report: InstanceReport | None = None
        self.done = False
        # The runner sets these.
        self.cancel_requested = False  # the site no longer wants the start
        self.stored_progress = progress
        self.removing = False  # its exit is reported, but its execution may still exist

        self._wake_runner = wake_runner
        self._woke_runner_at = 0.0
        self._repeats_until = 0.0 if progress.is_work else time.monotonic() + REPEATED_STEPS_S
        self._context = Context()  # carries the log ids and the trace span across threads
        self._steps = self._run_traced(perform)

    def __str__(self) -> str:
        return f"{self.planned.kind} of {self.planned.subject}"

    def report_progress(self, progress: str | Progress = "") -> None:
        """Set the progress that users see. Raise Interrupted if the worker is stopping."""
        raise_if_stopping()
        if not progress:
            return
        self.progress = Progress(progress) if isinstance(progress, str) else progress
        if self.progress.kind is ProgressKind.WORKING and time.monotonic() < self._repeats_until:
            self.progress = replace(self.progress, kind=ProgressKind.WAITING)
        if time.monotonic() - self._woke_runner_at >= PROGRESS_EVERY_S:
            self._woke_runner_at = time.monotonic()
            self._wake_runner()

    def is_cancelled(self) -> bool:
        """Return whether the start was cancelled. Raise Interrupted if the worker is stopping."""
        raise_if_stopping()
        return self.cancel_requested

    def retry_later(self, reason: str | Progress = "") -> None:
        """Have the action retried at the next sweep or change of its deployment. Users see the `reason`."""
        if isinstance(reason, str):
            reason = Progress(reason, ProgressKind.WAITING) if reason else NO_PROGRESS
        self.progress = reason
        self.pause_s = NUMBERS.sweep_idle_s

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
            self.retry_later()
        except Exception:
            logger.exception("%s", self)
            self.retry_later(self.progress)
        # Set last: the runner reads the other fields without a lock as soon as it sees `done`.
        self.done = True

    def discard_report(self) -> None:
        """Drop a report that could not be stored. An action that waits for its receipt is aborted and retried."""
        self.stored_progress = self.progress
        if self.report is not None:
            self._context.run(self._steps.close)
            self.retry_later(self.progress)
            self.report = None
            self.removing = False
            self.done = True
            self._wake_runner()

    def _run_to_next_report(self, receipt: ReportReceipt | None) -> InstanceReport:
        return next(self._steps) if receipt is None else self._steps.send(receipt)

    def _run_traced(self, perform: Callable[[RunningAction], ActionSteps | None]) -> ActionSteps:
        allocation = self.allocation
        with (
            bind_log_ids(
                request=self.request_id, allocation=allocation.public_id, deployment=allocation.deployment_id
            ),
            trace_deployment(f"allocation_{self.planned.kind}", allocation.deployment_id),
        ):
            raise_if_stopping()
            steps = perform(self)
            if steps is not None:  # SETTLE is a plain function
                yield from steps
