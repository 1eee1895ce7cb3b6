"""The little that a comparison needs of a job's curves, whatever their length."""

from dataclasses import dataclass, field
from typing import Final

from deployments.metrics.rules.facts import Curve, JobMetrics

# An overlaid curve has the lowest and the highest value of so many parts.
PARTS_MAX: Final = 80


@dataclass(frozen=True, slots=True)
class Figures:
    """The figures of one curve. `last` is None if the newest value is NaN or infinite, and the others if all are."""

    last: float | None
    lowest: float | None
    highest: float | None


@dataclass(frozen=True, slots=True)
class RunCurve:
    """A curve for a chart that it shares with other runs."""

    axis: str
    positions: list[float]
    values: list[float]


@dataclass(frozen=True, slots=True)
class RunSummary:
    """The figures and curves of a run by metric, and what was left out. While `is_reading`, more is to come."""

    figures: dict[str, Figures] = field(default_factory=dict)
    curves: dict[str, RunCurve] = field(default_factory=dict)
    notes: list[str] = field(default_factory=list)
    is_reading: bool = False


def summarize_metrics(metrics: JobMetrics) -> RunSummary:
    """Return the summary of a job's curves."""
    return RunSummary(
        figures={curve.name: _compute_figures(curve) for curve in metrics.curves},
        curves={curve.name: _thin_curve(curve) for curve in metrics.curves},
        notes=metrics.notes,
        is_reading=metrics.is_reading,
    )


def _compute_figures(curve: Curve) -> Figures:
    """A thinned curve has kept its last value and its extremes, so these figures are exact."""
    values = curve.values
    last = values[-1] if values and curve.not_finite_since is None else None
    return Figures(last, min(values, default=None), max(values, default=None))


def _thin_curve(curve: Curve) -> RunCurve:
    count = len(curve.values)
    if count <= 2 * PARTS_MAX:
        return RunCurve(curve.axis, curve.positions, curve.values)
    kept = {0, count - 1}
    for number in range(PARTS_MAX):
        part = range(count * number // PARTS_MAX, count * (number + 1) // PARTS_MAX)
        kept.update(pick(part, key=curve.values.__getitem__) for pick in (min, max))
    indices = sorted(kept)
    return RunCurve(curve.axis, [curve.positions[i] for i in indices], [curve.values[i] for i in indices])
