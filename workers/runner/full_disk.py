"""Postpones the end of a job's attempt while the disk has no space for its log or its results.

The ended execution still has both. Whatever follows the end, such as a retry or a move, therefore loses nothing.
"""

import time
from datetime import timedelta
from typing import Final

from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from deployments.allocations.rules.assignments import ExecutionEnd
from deployments.allocations.services.assignments import list_instances_to_kill
from deployments.ensemble.model import AllocationType
from deployments.rules.progress import build_blocked_progress
from workers.runner.action import REPEATED_STEPS_S, RunningAction

# A try reads the results again up to the file that does not fit, so the pause grows with the time that this takes.
PAUSE_FACTOR: Final = 4
# By execution id, the monotonic time of the next try.
_next_try_at: dict[str, float] = {}


class DiskWait:
    """One try to store what an attempt has left. `is_allowed` says whether a full disk postpones its end."""

    def __init__(self, action: RunningAction, ending: ExecutionEnd, *, is_given_up: bool) -> None:
        self._action, self._began_at = action, time.monotonic()
        allocation = action.allocation
        # The attempt keeps its reservation meanwhile, which must not block a machine for ever.
        is_late = timezone.now() - (ending.at or timezone.now()) > timedelta(seconds=NUMBERS.results_late_s)
        self.is_allowed = (
            allocation.type == AllocationType.TASK
            and allocation.status == allocation.Status.RUNNING
            and not (is_given_up or is_late)
            and not list_instances_to_kill().filter(pk=allocation.pk).exists()
        )
        self._due_at = _next_try_at.pop(allocation.execution_id, 0.0)

    @property
    def is_due(self) -> bool:
        """Whether the pause after the last try is over."""
        return not self.is_allowed or self._began_at >= self._due_at

    def report_progress(self, text: str = "") -> None:
        """Report a step, but keep the reason for the wait on display during a try that fails quickly."""
        is_early = self._due_at and time.monotonic() < self._began_at + REPEATED_STEPS_S
        self._action.report_progress("" if is_early else text)

    def postpone(self) -> None:
        """Have the action repeated, and name the disk."""
        allocation, now = self._action.allocation, time.monotonic()
        _next_try_at[allocation.execution_id] = max(self._due_at, now + PAUSE_FACTOR * (now - self._began_at))
        obstacle = (
            f"the disk of {allocation.node.name} is full; its log and results are stored when there is space"
        )
        self._action.retry_later(build_blocked_progress(obstacle))
        self._action.pause_s = NUMBERS.sweep_pending_s
