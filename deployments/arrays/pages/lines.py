"""The one line that an array has in lists of deployments. Its numbers are in its row, so no task is read."""

from dataclasses import dataclass
from typing import Final

from django.db.models import Case, CharField, Count, Q, QuerySet, Value, When

from deployments.arrays.rules.progress import format_task_counts
from deployments.models import Array
from deployments.rules.outcomes import Outcome
from deployments.rules.states import ArrayState, Status
from node.pages.rules.charts import MeterSegment

# The state that a deployment would have in its place. Lists filter, count and sort both by it.
ARRAY_DISPLAY_STATE: Final = Case(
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
        array = self.array
        by_state = {
            "done": array.done,
            "failed": array.failed,
            "cancelled": array.cancelled,
            "running": array.running,
            "waiting": array.waiting,
        }
        return {state: count for state, count in by_state.items() if count}

    @property
    def progress(self) -> str:
        """Its numbers in words."""
        array = self.array
        return format_task_counts(
            array.total,
            done=array.done,
            failed=array.failed,
            cancelled=array.cancelled,
            running=array.running,
        )

    @property
    def segments(self) -> list[MeterSegment]:
        """The parts of its bar."""
        segments, start = [], 0.0
        for state, count in self.counts.items():
            width = 100 * count / self.array.total
            segments.append(MeterSegment(state, round(start, 2), round(width, 2)))
            start += width
        return segments


def list_array_lines(rows: QuerySet[Array], limit: int | None = None) -> list[ArrayLine]:
    """Return the lines of the first `limit` arrays, in one query."""
    return [
        ArrayLine(row, row.shown)
        for row in rows.select_related("owner").annotate(shown=ARRAY_DISPLAY_STATE)[:limit]
    ]


def count_arrays_by_state(rows: QuerySet[Array]) -> dict[str, int]:
    """Return the number of arrays in each state that people see."""
    return dict(
        rows.order_by().annotate(shown=ARRAY_DISPLAY_STATE).values_list("shown").annotate(Count("pk"))
    )
