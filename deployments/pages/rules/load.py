"""The use of a service against its limit, summed over its copies, with a small curve of the last minutes."""

from collections.abc import Iterable
from dataclasses import dataclass
from statistics import fmean
from typing import Final

WINDOW_S: Final = 600
STEP_S: Final = 20
WIDTH: Final = 100
HEIGHT: Final = 28


@dataclass(frozen=True, slots=True)
class ReplicaReading:
    """One measured value of one copy, `age_s` seconds ago."""

    copy: str
    age_s: float
    value: float


@dataclass(frozen=True, slots=True)
class ServiceLoad:
    """`used` is None if nothing was measured lately. `curve` has the points of an SVG line whose top is the limit."""

    used: float | None
    limit: float
    curve: str = ""

    @property
    def near(self) -> bool:
        """Whether nine tenths of the limit are in use."""
        return self.used is not None and 0 < 0.9 * self.limit <= self.used


def compute_service_load(readings: Iterable[ReplicaReading], limit: float, fresh_s: float) -> ServiceLoad:
    """Return the load of a service from the readings of its copies. Only those of the last `fresh_s` are current."""
    newest: dict[str, ReplicaReading] = {}
    steps: dict[int, dict[str, list[float]]] = {}
    for reading in sorted(readings, key=lambda reading: -reading.age_s):
        newest[reading.copy] = reading
        steps.setdefault(int(reading.age_s // STEP_S), {}).setdefault(reading.copy, []).append(reading.value)
    current = [reading.value for reading in newest.values() if reading.age_s <= fresh_s]
    sums = {step: sum(map(fmean, replicas.values())) for step, replicas in steps.items()}
    top = max([limit, *sums.values()])
    curve = ""
    if current and len(sums) > 1 and top:
        first, last = max(sums), min(sums)
        curve = " ".join(
            f"{WIDTH * (first - step) / (first - last):.1f},{HEIGHT - 1 - (HEIGHT - 2) * total / top:.1f}"
            for step, total in sums.items()
        )
    return ServiceLoad(sum(current) if current else None, limit, curve)
