"""The use of a service against its limit, summed over its copies, with a small curve of the last minutes."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from statistics import fmean
from typing import Final

WINDOW_S: Final = 600
STEP_S: Final = 20
WIDTH: Final = 100
HEIGHT: Final = 28


@dataclass(frozen=True, slots=True)
class Reading:
    """One measured value of one copy, `age_s` seconds ago."""

    copy: str
    age_s: float
    value: float


@dataclass(frozen=True, slots=True)
class Load:
    """`used` is None if nothing was measured lately. `curve` has the points of an SVG line whose top is the limit."""

    used: float | None
    limit: float
    curve: str = ""

    @property
    def near(self) -> bool:
        """Whether nine tenths of the limit are in use."""
        return self.used is not None and 0 < 0.9 * self.limit <= self.used


def load_of(readings: Iterable[Reading], limit: float, fresh_s: float) -> Load:
    """Return the load of a service from the readings of its copies. Only those of the last `fresh_s` are current."""
    newest: dict[str, Reading] = {}
    steps: dict[int, dict[str, list[float]]] = {}
    for one in sorted(readings, key=lambda one: -one.age_s):
        newest[one.copy] = one
        steps.setdefault(int(one.age_s // STEP_S), {}).setdefault(one.copy, []).append(one.value)
    current = [one.value for one in newest.values() if one.age_s <= fresh_s]
    sums = {step: sum(map(fmean, copies.values())) for step, copies in steps.items()}
    top = max([limit, *sums.values()])
    curve = ""
    if current and len(sums) > 1 and top:
        first, last = max(sums), min(sums)
        curve = " ".join(
            f"{WIDTH * (first - step) / (first - last):.1f},{HEIGHT - 1 - (HEIGHT - 2) * total / top:.1f}"
            for step, total in sums.items()
        )
    return Load(sum(current) if current else None, limit, curve)
