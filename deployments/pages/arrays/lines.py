"""The one line that an array has in lists of deployments. Its numbers are in its row, so no task is read."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from django.db.models import Case, CharField, Count, Q, QuerySet, Value, When

from deployments.lifecycle.array.rules.words import progress
from deployments.models import Array
from deployments.rules.outcomes import Outcome
from deployments.rules.states import ArrayState, Status
from node.pages.rules.meters import MeterSegment

# The state that a deployment would have in its place. Lists filter, count and sort both by it.
SHOWN: Final = Case(
    When(state=ArrayState.COMPLETED, then=Value(Status.COMPLETED.value)),
    When(state=ArrayState.FAILED, then=Value(Status.FAILED.value)),
    When(state=ArrayState.CANCELLED, then=Value(Outcome.CANCELLED.value)),
    When(stopping=True, then=Value(Status.SHUTTING_DOWN.value)),
    # The moment between two tasks does not count as a wait.
    When(Q(running=0) & (Q(started_at=None) | ~Q(reason="")), then=Value("queued")),
    default=Value(Status.RUNNING.value),
    output_field=CharField(),
)


@dataclass(frozen=True, slots=True)
class ArrayLine:
    """An array with the state that people see."""

    array: Array
    shown: str

    @property
    def counts(self) -> dict[str, int]:
        """The number of its tasks in each state that some have, in the order of the bar."""
        it = self.array
        every = {
            "done": it.done,
            "failed": it.failed,
            "cancelled": it.cancelled,
            "running": it.running,
            "waiting": it.waiting,
        }
        return {state: count for state, count in every.items() if count}

    @property
    def progress(self) -> str:
        """Its numbers in words."""
        it = self.array
        return progress(it.total, done=it.done, failed=it.failed, cancelled=it.cancelled, running=it.running)

    @property
    def segments(self) -> list[MeterSegment]:
        """The parts of its bar."""
        found, start = [], 0.0
        for state, count in self.counts.items():
            width = 100 * count / self.array.total
            found.append(MeterSegment(state, round(start, 2), round(width, 2)))
            start += width
        return found


def array_lines(rows: QuerySet[Array], most: int | None = None) -> list[ArrayLine]:
    """Return the lines of the first `most` arrays, in one query."""
    return [ArrayLine(row, row.shown) for row in rows.select_related("owner").annotate(shown=SHOWN)[:most]]


def array_totals(rows: QuerySet[Array]) -> dict[str, int]:
    """Return the number of arrays in each state that people see."""
    return dict(rows.order_by().annotate(shown=SHOWN).values_list("shown").annotate(Count("pk")))
