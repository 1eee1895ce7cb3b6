"""Resource figures from samples: rates between counters, series for charts, and GPUs that are left idle.

Counters begin at zero with every attempt. There is no rate between two attempts, or if one of the values is unknown.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from enum import StrEnum
from typing import Any, Final, NotRequired, TypedDict

from capabilities.rules.refusal import Refusal

STEPS_S: Final = (10, 30, 60, 300, 600, 1_800, 3_600, 7_200, 21_600, 86_400)
POINTS_WANTED: Final = 360
COUNTERS: Final = {
    "rx_bytes_per_s": "rx_bytes",
    "tx_bytes_per_s": "tx_bytes",
    "read_bytes_per_s": "read_bytes",
    "written_bytes_per_s": "written_bytes",
}
GAUGES: Final = ("ram_used_bytes", "ram_limit_bytes", "disk_used_bytes", "pids")


class GpuPortion(TypedDict, total=False):
    """The use of one GPU that an allocation has. A figure is None if the driver does not tell it."""

    index: int | None
    model: str
    busy_percent: float | None
    vram_used_bytes: int | None
    vram_used_by_all_bytes: int | None
    vram_granted_bytes: int


class UsageHistory(TypedDict):
    """The use of an allocation over time: one list for each figure. `at` has seconds since 1970."""

    at: list[float]
    cpu_percent: list[float | None]
    rx_bytes_per_s: list[float | None]
    tx_bytes_per_s: list[float | None]
    read_bytes_per_s: list[float | None]
    written_bytes_per_s: list[float | None]
    ram_used_bytes: list[int | None]
    ram_limit_bytes: list[int | None]
    disk_used_bytes: list[int | None]
    pids: list[int | None]
    gpus: NotRequired[list[list[GpuPortion]]]
    step_s: int


class AllocationUsage(TypedDict):
    """The present use of an allocation; null where nothing is measured."""

    id: str
    name: str
    deployment_id: str
    deployment: str
    deployment_full_name: NotRequired[str]
    node: str
    executor: str
    status: str
    at: str | None
    cpu_percent: float | None
    rx_bytes_per_s: float | None
    tx_bytes_per_s: float | None
    read_bytes_per_s: float | None
    written_bytes_per_s: float | None
    cpu_percent_of_granted: float | None
    cpu_cores_granted: float
    ram_used_bytes: int | None
    ram_limit_bytes: int | None
    rx_bytes: int | None
    tx_bytes: int | None
    read_bytes: int | None
    written_bytes: int | None
    disk_used_bytes: int | None
    disk_limit_bytes: int | None
    pids: int | None
    gpus: list[GpuPortion]
    history: NotRequired[UsageHistory]


class SampleDocument(TypedDict, total=False):
    """A `UsageSample` of an allocation as its provider sends it."""

    allocation: str
    at: str
    attempt: int
    cpu_ns: int | None
    cpu_percent: float | None
    ram_used_bytes: int
    ram_limit_bytes: int | None
    rx_bytes: int | None
    tx_bytes: int | None
    read_bytes: int | None
    written_bytes: int | None
    disk_used_bytes: int | None
    pids: int
    gpus: list[GpuPortion]


@dataclass(frozen=True, slots=True, kw_only=True)
class UsageSample:
    """One sample of an allocation, independent of the database."""

    at: datetime
    attempt: int = 0
    cpu_ns: int | None = None
    cpu_percent: float | None = None
    ram_used_bytes: int = 0
    ram_limit_bytes: int | None = None
    rx_bytes: int | None = None
    tx_bytes: int | None = None
    read_bytes: int | None = None
    written_bytes: int | None = None
    disk_used_bytes: int | None = None
    pids: int = 0
    gpus: Sequence[GpuPortion] = ()


def compute_cpu_percent(cpu_ns: int | None, before_ns: int | None, span_ns: int) -> float | None:
    """Return the mean use of one core during `span_ns`, in percent, or None if it is unknown."""
    if cpu_ns is None or before_ns is None or span_ns <= 0 or cpu_ns < before_ns:
        return None
    return round(100 * (cpu_ns - before_ns) / span_ns, 2)


def compute_counter_rate(before: UsageSample | None, after: UsageSample, counter: str) -> float | None:
    """Return how fast a counter grew between two samples of one attempt, or None if that is unknown."""
    if before is None or before.attempt != after.attempt:
        return None
    first: int | None = getattr(before, counter)
    last: int | None = getattr(after, counter)
    seconds = (after.at - before.at).total_seconds()
    if first is None or last is None or seconds <= 0 or last < first:
        return None
    return round((last - first) / seconds, 1)


def compute_usage_rates(before: UsageSample | None, after: UsageSample) -> dict[str, float | None]:
    """Return the CPU use (percent of one core) and the bytes per second between two samples."""
    cpu = compute_counter_rate(before, after, "cpu_ns")
    percent = after.cpu_percent if cpu is None else round(cpu / 1e7, 2)
    return {"cpu_percent": percent} | {
        name: compute_counter_rate(before, after, counter) for name, counter in COUNTERS.items()
    }


def scale_to_granted_cores(percent: float | None, centicores: int) -> float | None:
    """Convert a percentage of one core to a percentage of all granted cores."""
    return None if percent is None or centicores <= 0 else round(percent * 100 / centicores, 2)


def choose_chart_step_s(window_s: float) -> int:
    """Return the smallest step that gives a chart few enough points. A partial step may add one more."""
    return next((step for step in STEPS_S if window_s / step <= POINTS_WANTED + 1), STEPS_S[-1])


def validate_point_count(window_s: float, step_s: int, points_max: int) -> None:
    """Refuse a history with more points than a response may have."""
    points = int(window_s // step_s) + 1
    if points > points_max:
        raise Refusal(
            "invalid_request",
            f"Step: {step_s} s over {window_s:.0f} s yields {points} points, but at most {points_max} are possible",
            hint=f"give a Step of at least {int(-(-window_s // (points_max - 1)))} s, or a shorter time",
        )


def build_usage_series(points: Sequence[UsageSample], step_s: int) -> dict[str, list[Any]]:
    """Return the samples of one allocation, oldest first, as columns with at most one value per step.

    The last sample of a step represents it. Its rates are the means since the last sample of the step before.
    """
    chosen: list[UsageSample] = []
    slot = -1
    for point in points:
        point_slot = int(point.at.timestamp()) // step_s
        if chosen and point_slot == slot:
            chosen[-1] = point
        else:
            chosen.append(point)
        slot = point_slot
    columns: dict[str, list[Any]] = {"at": [round(point.at.timestamp(), 3) for point in chosen]}
    rate_rows = [
        compute_usage_rates(chosen[index - 1] if index else None, point) for index, point in enumerate(chosen)
    ]
    for name in ("cpu_percent", *COUNTERS):
        columns[name] = [values[name] for values in rate_rows]
    for name in GAUGES:
        columns[name] = [getattr(point, name) for point in chosen]
    if any(point.gpus for point in chosen):
        columns["gpus"] = [list(point.gpus) for point in chosen]
    return columns


class IdleGpuAction(StrEnum):
    """The next step for an allocation with an idle GPU."""

    NOTHING = "nothing"
    WARN = "warn"
    IN_USE = "in_use"
    END = "end"


@dataclass(frozen=True, slots=True)
class IdleGpuNotice:
    """The newest notice about idle GPUs. `end_after_h` is the rule that it named, 0 for none."""

    at: datetime
    in_use: bool = False
    end_after_h: float = 0.0


@dataclass(frozen=True, slots=True)
class GpuIdleness:
    """Since when all GPUs are idle, None if one is in use; and whether one was in use at all lately."""

    since: datetime | None = None
    used: bool = False


def measure_gpu_idleness(
    samples: Iterable[tuple[datetime, Sequence[GpuPortion]]], *, below_percent: float, gap_s: float
) -> GpuIdleness:
    """Return what samples say, oldest first. A GPU whose load is unknown counts as used, and so does a long gap."""
    since: datetime | None = None
    before: datetime | None = None
    used = False
    for at, gpus in samples:
        loads = [gpu.get("busy_percent") for gpu in gpus]
        if not loads or any(load is None or load >= below_percent for load in loads):
            since, used = None, True
        elif since is None or (before and at - before > timedelta(seconds=gap_s)):
            since = at
        before = at
    return GpuIdleness(since, used)


def choose_idle_action(
    idleness: GpuIdleness,
    last_notice: IdleGpuNotice | None,
    now: datetime,
    *,
    idle_s: float,
    end_after_h: float,
) -> IdleGpuAction:
    """Return what to do. Nobody is ended without a notice that named the same rule, in time."""
    warned = last_notice is not None and not last_notice.in_use
    if idleness.since is None or now - idleness.since < timedelta(seconds=idle_s):
        return IdleGpuAction.IN_USE if warned and idleness.used else IdleGpuAction.NOTHING
    if last_notice is None or last_notice.in_use or last_notice.end_after_h != end_after_h:
        return IdleGpuAction.WARN
    over = end_after_h and now >= last_notice.at + timedelta(hours=end_after_h)
    return IdleGpuAction.END if over else IdleGpuAction.NOTHING
