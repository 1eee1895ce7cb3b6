"""One measured number beside its floor, taken in the same run on the same machine."""

from dataclasses import dataclass
from typing import Any


@dataclass(frozen=True, slots=True)
class Result:
    """`ours` and `floor` in `unit`, and their ratio. `bar` is held against `ours`, or against `ratio`: `bar_on`.

    A time or a rate depends on the machine, so its bar follows the floor, or it has none.
    """

    name: str
    ours: float
    floor: float
    unit: str
    bar: float | None = None
    passed: bool = True
    bar_on: str = "ours"

    @classmethod
    def at_most(cls, times: float, name: str, ours: float, floor: float, unit: str) -> Result:
        """Return a result that passes up to `times` its floor."""
        return cls(name, ours, floor, unit, times, ours <= times * floor, "ratio")

    @classmethod
    def within(cls, more: float, name: str, ours: float, floor: float, unit: str) -> Result:
        """Return a result that passes up to `more` above its floor."""
        return cls(name, ours, floor, unit, floor + more, ours <= floor + more)

    @classmethod
    def at_least(cls, times: float, name: str, ours: float, floor: float, unit: str) -> Result:
        """Return a result that passes from `times` its floor."""
        return cls(name, ours, floor, unit, times, ours >= times * floor, "ratio")

    @property
    def ratio(self) -> float:
        """Ours as a multiple of the floor; 0 where the floor is nothing."""
        return round(self.ours / self.floor, 4) if self.floor else 0.0

    def document(self) -> dict[str, Any]:
        """Return the result as a JSON object."""
        return {
            "name": self.name,
            "ours": round(self.ours, 4),
            "floor": round(self.floor, 4),
            "unit": self.unit,
            "ratio": self.ratio,
            "bar": None if self.bar is None else round(self.bar, 4),
            "bar_on": None if self.bar is None else self.bar_on,
            "pass": self.passed,
        }
