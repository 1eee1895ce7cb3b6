"""The state that an action and the runner share while the action is under way."""

from __future__ import annotations

import time
from collections.abc import Callable, Generator
from dataclasses import dataclass, field
from typing import Final, TypedDict

from capabilities.config.numbers import NUMBERS
from deployments.lifecycle.allocation.rules.assignments import InstanceReport, ReportReceipt
from deployments.models import Allocation
from node.workers.stopping import raise_if_stopping

# An action is a generator. It yields a report, and goes on with the receipt when the site has stored it.
ActionSteps = Generator[InstanceReport, ReportReceipt, None]
PROGRESS_EVERY_S: Final = 0.5


class AttemptFields(TypedDict):
    """The members that every report has."""

    key: str
    deployment_id: str
    attempt: int


def build_attempt_fields(allocation: Allocation) -> AttemptFields:
    """Return the members of a report about the present attempt of an instance."""
    return AttemptFields(
        key=allocation.pk, deployment_id=allocation.deployment_id, attempt=allocation.attempt
    )


@dataclass(eq=False)
class InstanceWork:
    """The work on one instance, whose row was read when it began. `ring` asks the runner for a pass."""

    allocation: Allocation
    ring: Callable[[], object] = lambda: None
    # The runner sets this when the site no longer wants the start.
    unwanted: bool = False
    # The action sets these.
    progress: str = ""
    ended: list[str] = field(default_factory=list)  # executions whose ends it has seen
    pause_s: float = 0.0  # until the next action of its kind
    has_news: bool = False  # for the engine
    _rung_at: float = 0.0

    def report_progress(self, text: str = "") -> None:
        """Show people what the action does. Raise Interrupted if the worker is stopping."""
        raise_if_stopping()
        self.progress = text or self.progress
        if text and time.monotonic() - self._rung_at >= PROGRESS_EVERY_S:
            self._rung_at = time.monotonic()
            self.ring()

    def is_cancelled(self) -> bool:
        """Say whether a start is to be given up. Raise Interrupted if the worker is stopping."""
        raise_if_stopping()
        return self.unwanted

    def wait(self, text: str = "") -> None:
        """Leave the work to the next sweep, or to the next change of its deployment, and say what it waits for."""
        self.progress, self.pause_s = text, NUMBERS.sweep_idle_s
