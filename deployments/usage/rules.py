"""Amounts of resources over a time, and the periods and groups for which people see them."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, fields
from datetime import datetime, timedelta
from enum import StrEnum
from typing import Final

from deployments.rules.hours import HOUR, MIB, hour_of
from node.machine.rules.quantities import show_bytes
from node.machine.rules.resources import Resources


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
class Amounts:
    """Resources that were used or held, each multiplied by the time. The names are those of `UsageHour`."""

    cpu_ms: int = 0
    cpu_held_ms: int = 0
    ram_mib_s: int = 0
    ram_held_mib_s: int = 0
    disk_mib_s: int = 0
    gpu_held_s: int = 0

    def __add__(self, other: Amounts) -> Amounts:
        return Amounts(*(getattr(self, name) + getattr(other, name) for name in AMOUNTS))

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


def shown(name: str, value: float, *, now: bool) -> str:
    """Write a figure with its unit, such as `1.50`, `200.0 MiB`, `35.2 GiB h` or `0.0013 h`."""
    sizes = name.startswith(("memory", "disk"))
    if sizes and now:
        return show_bytes(round(value * MIB * 1_024))
    digits = 1 if value >= 10 else 2 if value >= 0.1 else 4
    number = f"{value:,.{digits}f}" if round(value, 4) else "0"
    return f"{number}{' GiB' if sizes else ''}{'' if now else ' h'}"


AMOUNTS: Final = tuple(field.name for field in fields(Amounts))


@dataclass(frozen=True, slots=True)
class Measured:
    """A summary of the samples of one attempt within a time: the growth of its CPU time, and mean sizes."""

    cpu_ns: int
    ram_bytes: float
    disk_bytes: float


def hours_between(start: datetime, end: datetime) -> Iterable[tuple[datetime, datetime]]:
    """Yield the parts of each hour between two moments."""
    while start < end:
        following = min(hour_of(start) + HOUR, end)
        yield start, following
        start = following


def grown(last_ns: int | None, least_ns: int | None, before_ns: int | None, *, begun_here: bool) -> int:
    """Return by how much a counter of CPU time grew during a time.

    `before_ns` is its value at the beginning. Where no sample tells that, an attempt that began within the time has
    counted from zero, and an older one from the least value that was seen.
    """
    if last_ns is None:
        return 0
    if before_ns is None:
        before_ns = 0 if begun_here else least_ns or 0
    return max(0, last_ns - before_ns)


def amounts(seconds: float, granted: Resources, measured: Measured) -> Amounts:
    """Return what an attempt that ran for so many seconds has used and held."""
    return Amounts(
        cpu_ms=round(measured.cpu_ns / 1e6),
        cpu_held_ms=round(granted.cpu_centicores * 10 * seconds),
        ram_mib_s=round(measured.ram_bytes / MIB * seconds),
        ram_held_mib_s=round(granted.ram_bytes / MIB * seconds),
        disk_mib_s=round(measured.disk_bytes / MIB * seconds),
        gpu_held_s=round(len(granted.gpus) * seconds),
    )
