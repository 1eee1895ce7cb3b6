"""Lays out the periods of a job as one strip for each machine."""

from collections import defaultdict
from dataclasses import dataclass
from datetime import datetime
from typing import Final

from deployments.jobs.rules.periods import JobPeriods, Machine, Period, PeriodState

WIDTH: Final = 1000
TICK_COUNT: Final = 3
LATEST_COUNT: Final = 20
DATES_FROM_S: Final = 3600


@dataclass(frozen=True, slots=True)
class Strip:
    """A machine, and for each state an SVG path in a box that is `WIDTH` wide and 1 high."""

    machine: Machine
    paths: dict[PeriodState, str]
    running_s: float


@dataclass(frozen=True, slots=True)
class StripChart:
    """The strips, the times below them except the last, the seconds of each state, and the newest periods."""

    strips: list[Strip]
    ticks: list[datetime]
    end: datetime
    shows_dates: bool
    totals: list[tuple[PeriodState, float]]
    latest: list[Period]


def build_strip_chart(job: JobPeriods) -> StripChart | None:
    """Return the chart of a job that has run. The wait for its first start is drawn on its first machine."""
    first_machine = next((period.machine for period in job.periods if period.machine), None)
    if first_machine is None:
        return None
    start, end = job.periods[0].start, max(period.end for period in job.periods)
    total_s = max((end - start).total_seconds(), 0.001)
    by_machine: dict[Machine, list[Period]] = defaultdict(list)
    for period in job.periods:
        by_machine[period.machine or first_machine].append(period)
    return StripChart(
        strips=[_build_strip(machine, periods, start, total_s) for machine, periods in by_machine.items()],
        ticks=[start + (end - start) * number / TICK_COUNT for number in range(TICK_COUNT)],
        end=end,
        shows_dates=total_s >= DATES_FROM_S,
        totals=[(state, seconds) for state in PeriodState if (seconds := job.sum_seconds(state))],
        latest=list(reversed(job.periods[-LATEST_COUNT:])),
    )


def _build_strip(machine: Machine, periods: list[Period], start: datetime, total_s: float) -> Strip:
    boxes: dict[PeriodState, list[str]] = defaultdict(list)
    for period in periods:
        left, right = (WIDTH * (at - start).total_seconds() / total_s for at in (period.start, period.end))
        boxes[period.state].append(f"M{left:.1f} 0H{right:.1f}V1H{left:.1f}z")
    paths = {state: "".join(state_boxes) for state, state_boxes in boxes.items()}
    return Strip(machine, paths, JobPeriods(tuple(periods)).running_s)
