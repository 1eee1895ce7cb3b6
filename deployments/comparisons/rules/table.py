"""The table of a comparison: its rows, their order, and its form for a spreadsheet."""

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from datetime import datetime
from typing import Final

from capabilities.rules.refusal import Refusal
from deployments.comparisons.rules.goals import Goal, choose_default_metric, guess_goal
from deployments.comparisons.rules.summary import Figures, RunCurve, RunSummary
from node.pages.rules.states import get_state_label

NAMES_IN_NOTE: Final = 3


@dataclass(frozen=True, slots=True)
class MetricColumn:
    """A metric that some run has. Without a `goal`, none of its values is the best."""

    name: str
    goal: Goal | None


@dataclass(frozen=True, slots=True)
class MetricValues:
    """A metric of one run. `last` is None if the newest value is NaN or infinite."""

    last: float | None
    best: float | None


@dataclass(frozen=True, slots=True)
class ComparedRun:
    """One row. `shown` is the stored name of its state, and `parameters` are those that differ between the runs."""

    id: str
    name: str
    shown: str
    created_at: datetime
    duration_s: float | None
    commit: str
    has_changes: bool
    parameters: Mapping[str, str]
    metrics: Mapping[str, MetricValues]
    # The mark of its code, which is empty if that is not known.
    code: str = ""
    has_older_code: bool = False
    curves: Mapping[str, RunCurve] = field(default_factory=dict)

    @property
    def state(self) -> str:
        """The word that people see."""
        return get_state_label(self.shown)


@dataclass(frozen=True, slots=True)
class Comparison:
    """Runs in the order of the metric `sort`, the best first. While `is_reading`, the next request reads more."""

    runs: list[ComparedRun]
    parameters: list[str]
    metrics: list[MetricColumn]
    sort: MetricColumn | None
    notes: list[str]
    is_reading: bool
    # The id of the run that has got its code last; empty if no code is known.
    newest_code_run: str = ""
    # The sentences about different code, which stay true however long the runs take.
    code_notes: list[str] = field(default_factory=list)

    @property
    def all_notes(self) -> list[str]:
        """The sentences about the code, and about what was left out."""
        return [*self.code_notes, *self.notes]

    @property
    def has_different_code(self) -> bool:
        """Whether any run has other code than the newest."""
        return any(run.has_older_code for run in self.runs)

    @property
    def best(self) -> ComparedRun | None:
        """The first run, if it has a best value and all runs have been read."""
        values = self.runs[0].metrics.get(self.sort.name) if self.sort else None
        return self.runs[0] if values and values.best is not None and not self.is_reading else None


def list_metric_columns(
    summaries: Iterable[RunSummary], sort: str, goal: Goal | None
) -> tuple[list[MetricColumn], MetricColumn | None]:
    """Return the columns, and the one to sort by, which comes first. `goal` overrides the one from its name."""
    run_counts = Counter(name for summary in summaries for name in summary.figures)
    sort = sort or choose_default_metric(run_counts)
    others = [MetricColumn(name, guess_goal(name)) for name in run_counts if name != sort]
    if sort not in run_counts:
        return others, None
    first = MetricColumn(sort, goal or guess_goal(sort))
    return [first, *others], first


def build_unknown_metric_refusal(name: str, columns: Iterable[MetricColumn]) -> Refusal:
    """Return the refusal to sort by a metric that no run has."""
    names = ", ".join(column.name for column in columns)
    return Refusal("unknown_metric", f"no run has the metric {name}", status=422, hint=f"they have: {names}")


def pick_values(figures: Figures, goal: Goal | None) -> MetricValues:
    """Return the last and the best value of a curve."""
    best = {Goal.LOWEST: figures.lowest, Goal.HIGHEST: figures.highest, None: None}[goal]
    return MetricValues(figures.last, best)


def rank_runs(runs: Iterable[ComparedRun], column: MetricColumn | None) -> list[ComparedRun]:
    """Return the runs by their best values, or without a goal by their last ones, the lowest first.

    Runs that have diverged follow, because their newest model is useless, and then those without the metric.
    """
    sign = -1 if column and column.goal is Goal.HIGHEST else 1

    def rank(run: ComparedRun) -> tuple[int, float, float]:
        values = run.metrics.get(column.name) if column else None
        if values is None:
            return 3, 0, 0
        if values.last is None:
            return (2, 0, 0) if values.best is None else (1, sign * values.best, 0)
        return 0, sign * (values.last if values.best is None else values.best), sign * values.last

    return sorted(runs, key=rank)


def merge_notes(notes_by_run: Iterable[tuple[str, Iterable[str]]]) -> list[str]:
    """Return each note once, after the labels of the runs that have it."""
    labels_by_note = defaultdict[str, list[str]](list)
    for label, notes in notes_by_run:
        for note in notes:
            labels_by_note[note].append(label)
    return [f"{_join_labels(labels)}: {note}" for note, labels in labels_by_note.items()]


def _join_labels(labels: list[str]) -> str:
    more = f" and {len(labels) - NAMES_IN_NOTE:,} more" if len(labels) > NAMES_IN_NOTE else ""
    return ", ".join(labels[:NAMES_IN_NOTE]) + more


def iter_csv_rows(comparison: Comparison) -> Iterator[dict[str, object]]:
    """Yield a row for each run. A parameter that is named like another column gets the prefix `parameter.`."""
    for run in comparison.runs:
        head = {"id": run.id, "name": run.name}
        tail: dict[str, object] = {
            "commit": run.commit,
            "has_changes": run.has_changes,
            "state": run.state,
            "duration_s": run.duration_s,
        }
        for column in comparison.metrics:
            values = run.metrics.get(column.name)
            tail[f"{column.name}.last"] = values and ("NaN" if values.last is None else values.last)
            if column.goal:
                tail[f"{column.name}.best"] = values and values.best
        tail["code"] = run.code  # the last column, because programs may count the others
        parameters = {
            f"parameter.{name}" if name in head or name in tail else name: run.parameters.get(name)
            for name in comparison.parameters
        }
        yield {**head, **parameters, **tail}
