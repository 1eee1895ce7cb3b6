"""State shared between a running action and the runner."""

import time
from collections.abc import Callable, Generator
from dataclasses import dataclass, field, replace
from typing import Final, TypedDict

from capabilities.config.numbers import NUMBERS
from deployments.allocations.rules.assignments import InstanceReport, ReportReceipt
from deployments.models import Allocation
from deployments.rules.progress import NO_PROGRESS, Progress, ProgressKind
from node.workers.stopping import raise_if_stopping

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


@dataclass(eq=False)
class InstanceWork:
    """The state of one action. `allocation` was loaded when the action started and is not refreshed."""

    allocation: Allocation
    wake_runner: Callable[[], object] = lambda: None
    # The runner sets this when the site no longer wants the start.
    cancel_requested: bool = False
    # The action sets these.
    progress: Progress = NO_PROGRESS
    ended: list[str] = field(default_factory=list)  # ids of executions found to have ended
    pause_s: float = 0.0  # delay before this action may be repeated
    needs_advance: bool = False  # whether the engine should advance the deployment
    _woke_runner_at: float = 0.0
    _repeats_until: float = 0.0

    def __post_init__(self) -> None:
        if not self.progress.is_work:
            self._repeats_until = time.monotonic() + REPEATED_STEPS_S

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
            self.wake_runner()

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
