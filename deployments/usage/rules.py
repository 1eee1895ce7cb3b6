"""Amounts of resources over a time, and the periods and groups for which people see them."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, fields
from datetime import datetime, timedelta, tzinfo
from enum import StrEnum
from typing import Final

from deployments.rules.hours import HOUR, MIB, truncate_to_hour
from node.machines.rules.quantities import format_byte_size
from node.machines.rules.resources import Resources
from node.pages.rules.formats import format_rounded_number


class Period(StrEnum):
    """How far back the usage goes."""

    NOW = "now"
    DAY = "day"
    WEEK = "week"
    MONTH = "month"


class By(StrEnum):
    """The kinds of lines: each stands for a person, a team, a deployment, a node or a site."""

    PERSON = "person"
    TEAM = "team"
    DEPLOYMENT = "deployment"
    NODE = "node"
    SITE = "site"


LENGTHS: Final = {
    Period.DAY: timedelta(days=1),
    Period.WEEK: timedelta(days=7),
    Period.MONTH: timedelta(days=30),
}


@dataclass(frozen=True, slots=True)
class UsageAmounts:
    """Resources that were used or held, each multiplied by the time. The names are those of `UsageHour`."""

    cpu_ms: int = 0
    cpu_held_ms: int = 0
    ram_mib_s: int = 0
    ram_held_mib_s: int = 0
    disk_mib_s: int = 0
    gpu_held_s: int = 0

    def __add__(self, other: UsageAmounts) -> UsageAmounts:
        return UsageAmounts(*(getattr(self, name) + getattr(other, name) for name in AMOUNTS))

    def figures(self) -> dict[str, float]:
        """Return cores, GiB and GPUs, each times the hours."""
        seconds = HOUR.total_seconds()
        return {
            "cores": self.cpu_ms / 1_000 / seconds,
            "cores_held": self.cpu_held_ms / 1_000 / seconds,
            "memory": self.ram_mib_s / 1_024 / seconds,
            "memory_held": self.ram_held_mib_s / 1_024 / seconds,
            "disk": self.disk_mib_s / 1_024 / seconds,
            "gpus_held": self.gpu_held_s / seconds,
        }


@dataclass(frozen=True, slots=True)
class Line:
    """The resources that one person, team, deployment, node or site has used and held.

    `exists`: the deployment is not deleted. `id` is a DID for a person or a site. It is empty for deployments
    without a team. `course` divides the amounts among the `list_chart_steps` the period, if the caller asked for that.
    """

    id: str
    name: str
    amounts: UsageAmounts
    owner: str = ""
    exists: bool = True
    course: Mapping[datetime, UsageAmounts] = field(default_factory=dict)


def floor_to_chart_step(moment: datetime, period: Period, zone: tzinfo) -> datetime:
    """Return the beginning of the column of a chart that has this moment: an hour of a day, or a day of more."""
    if period is Period.DAY:
        return truncate_to_hour(moment)
    return moment.astimezone(zone).replace(hour=0, minute=0, second=0, microsecond=0, fold=0)


def list_chart_steps(period: Period, now: datetime, zone: tzinfo) -> list[datetime]:
    """Return the beginning of each column of the period's chart."""
    start = truncate_to_hour(now - LENGTHS[period])
    hours = (start + HOUR * number for number in range((now - start) // HOUR + 1))
    return list(dict.fromkeys(floor_to_chart_step(hour, period, zone) for hour in hours))


def choose_usage_unit(name: str, value: float) -> tuple[str, int]:
    """Return the unit in which people would say a figure over a time, and how many of it make one of the figure."""
    if name.startswith(("memory", "disk")):
        return ("GiB-hour", 1) if value >= 1 else ("MiB-hour", 1_024)
    thing = "GPU" if name.startswith("gpus") else "core"
    if value >= 1:
        return f"{thing}-hour", 1
    return (f"{thing}-minute", 60) if value * 60 >= 1 else (f"{thing}-second", 3_600)


def format_usage_figure(name: str, value: float, *, now: bool) -> str:
    """Write a figure with its unit, such as `1.5 cores`, `200 MiB`, `35 GiB-hours` or `5 core-minutes`."""
    if not value:
        return "0"
    if now and name.startswith(("memory", "disk")):
        return format_byte_size(round(value * MIB * 1_024))
    unit, factor = (
        ("GPU" if name.startswith("gpus") else "core", 1) if now else choose_usage_unit(name, value)
    )
    number = format_rounded_number(value * factor)
    return f"{number} {unit}{'' if number == '1' else 's'}"


def describe_sleep_savings(figures: Mapping[str, float], *, now: bool) -> str:
    """Return the sentence about what sleep has freed; empty if that is nothing."""
    held = [
        format_usage_figure(name, figures[name], now=now)
        for name in ("gpus_held", "cores_held", "memory_held")
        if figures[name]
    ]
    return f"Sleep {'frees' if now else 'has freed'} {', '.join(held)}." if held else ""


AMOUNTS: Final = tuple(amount_field.name for amount_field in fields(UsageAmounts))


@dataclass(frozen=True, slots=True)
class SampleSummary:
    """A summary of the samples of one attempt within a time: the growth of its CPU time, and mean sizes."""

    cpu_ns: int
    ram_bytes: float
    disk_bytes: float


def split_into_hours(start: datetime, end: datetime) -> Iterable[tuple[datetime, datetime]]:
    """Yield the parts of each hour between two moments."""
    while start < end:
        following = min(truncate_to_hour(start) + HOUR, end)
        yield start, following
        start = following


def compute_cpu_delta_ns(
    last_ns: int | None, min_ns: int | None, before_ns: int | None, *, begun_here: bool
) -> int:
    """Return by how much a counter of CPU time grew during a time.

    `before_ns` is its value at the beginning. Where no sample tells that, an attempt that began within the time has
    counted from zero, and an older one from the least value that was seen.
    """
    if last_ns is None:
        return 0
    if before_ns is None:
        before_ns = 0 if begun_here else min_ns or 0
    return max(0, last_ns - before_ns)


def compute_usage_amounts(seconds: float, granted: Resources, measured: SampleSummary) -> UsageAmounts:
    """Return what an attempt that ran for so many seconds has used and held."""
    return UsageAmounts(
        cpu_ms=round(measured.cpu_ns / 1e6),
        cpu_held_ms=round(granted.cpu_centicores * 10 * seconds),
        ram_mib_s=round(measured.ram_bytes / MIB * seconds),
        ram_held_mib_s=round(granted.ram_bytes / MIB * seconds),
        disk_mib_s=round(measured.disk_bytes / MIB * seconds),
        gpu_held_s=round(len(granted.gpus) * seconds),
    )
