"""Combines the summaries of a job's metrics files into its curves, and says what was left out."""

from __future__ import annotations

import posixpath
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from datetime import datetime

from deployments.monitoring.curves.rules.columns import Axis, clean_curve_name
from deployments.monitoring.curves.rules.files import MetricsFile
from deployments.monitoring.curves.rules.series import Series, get_value, thin_points
from deployments.monitoring.curves.rules.summary import CURVES_MAX, FileSummary
from node.machine.rules.quantities import format_byte_size


@dataclass(frozen=True, slots=True)
class Curve:
    """One metric. Each of its `values` was logged at the step, epoch or row with the same index in `positions`.

    A curve that `is_thinned` has the lowest and the highest value of each interval. `not_finite_since` is the position
    from which all values are NaN or infinite, if the newest one is. `description` has the main figures in words.
    """

    name: str
    axis: Axis
    positions: list[float]
    values: list[float]
    is_thinned: bool
    not_finite_since: float | None
    description: str


@dataclass(frozen=True, slots=True)
class JobMetrics:
    """The curves of a job, from the `files` in its results. The newest file comes first; it changed at `changed_at`.

    `notes` say what was left out. While `is_reading`, a long file has been read in part, and the next request reads on.
    """

    curves: list[Curve]
    files: list[str]
    changed_at: datetime | None
    notes: list[str]
    is_reading: bool
    # A file could not be read this time, so a later request may give more.
    has_read_failure: bool = False


def combine_summaries(summaries: Mapping[MetricsFile, FileSummary]) -> tuple[list[Curve], list[str]]:
    """Return the curves of files that are given newest first, and notes about what they lack."""
    logs: dict[str, dict[str, Series]] = {file.log_name: {} for file in summaries}
    for file in sorted(summaries, key=lambda file: file.version):
        log = logs[file.log_name]
        for name, series in summaries[file].series.items():
            if name not in log or log[name].axis != series.axis:
                log[name] = Series(series.axis)
            log[name].continue_with(series)
    labels = _label_logs([log_name for log_name, log in logs.items() if log])
    named = [
        (labels[log_name] + name, series) for log_name, log in logs.items() for name, series in log.items()
    ]
    notes = list(_describe_omissions(summaries))
    if len(named) > CURVES_MAX or any(summary.has_more_curves for summary in summaries.values()):
        notes.append(f"Only the first {CURVES_MAX} metrics are shown.")
    return [_build_curve(name, series) for name, series in named[:CURVES_MAX]], notes


def _label_logs(log_names: list[str]) -> dict[str, str]:
    """Return what stands before the names of each log's curves, to tell them from those of the other logs."""
    if len(log_names) <= 1:
        return dict.fromkeys(log_names, "")
    folders = [posixpath.basename(posixpath.dirname(name)) for name in log_names]
    labels = folders if all(folders) and len(set(folders)) == len(folders) else log_names
    return {name: f"{clean_curve_name(label)}: " for name, label in zip(log_names, labels, strict=True)}


def _build_curve(name: str, series: Series) -> Curve:
    points = thin_points(series.points)
    return Curve(
        name=name,
        axis=series.axis,
        positions=[position for position, _ in points],
        values=[value for _, value in points],
        is_thinned=series.is_thinned or len(points) < len(series.points),
        not_finite_since=series.not_finite_since,
        description=_describe_series(series),
    )


def _describe_series(series: Series) -> str:
    parts = []
    if series.not_finite_since is not None:
        parts.append(f"NaN or infinite since {series.axis} {format_position(series.not_finite_since)}")
    if points := series.points:
        parts.append(f"{format_value(points[-1][1])} at {series.axis} {format_position(points[-1][0])}")
    if len(points) > 1:
        values = list(map(get_value, points))
        first, lowest, highest = map(format_value, (values[0], min(values), max(values)))
        parts.append(f"first {first}, lowest {lowest}, highest {highest}")
    return "; ".join(parts)


def _describe_omissions(summaries: Mapping[MetricsFile, FileSummary]) -> Iterator[str]:
    for file, summary in summaries.items():
        name = clean_curve_name(file.name)
        if summary.wide_encoding:
            yield f"{name} is not read, because it is in {summary.wide_encoding}. Write it as UTF-8."
        if summary.has_invalid_utf8:
            yield f"{name} is in a code page such as Windows-1252, so some letters are missing. Write it as UTF-8."
        if summary.unreadable_lines and not (summary.is_json or summary.csv.header):
            yield f"{name} has no header. Its first line should name the columns, such as step,loss."
        elif count := summary.unreadable_lines:
            expected = "one JSON object" if summary.is_json else "a row that fits the header"
            yield f"Left out {count:,} line{'s' * (count > 1)} of {name}: too long, or not {expected}."
        if count := summary.unreadable_values:
            yield f"Left out {count:,} value{'s' * (count > 1)} of {name}: not a number, or without its step."
        if summary.skipped_bytes:
            yield f"Left out {format_byte_size(summary.skipped_bytes)} in the middle of {name}, which is very long."
        if summary.steps.steps_per_epoch:
            yield f"The steps in {name} start again in each epoch, so they are added up."


def format_value(value: float) -> str:
    """Return a metric with four significant digits, or all digits of a large count."""
    return f"{value:,.0f}" if 1e3 <= abs(value) < 1e9 else f"{value:.4g}"


def format_position(position: float) -> str:
    """Return a step or an epoch, which may have a fraction."""
    return f"{position:,.2f}".rstrip("0").removesuffix(".")
