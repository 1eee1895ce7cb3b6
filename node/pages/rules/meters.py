"""The meter of a resource: allocated, committed, used by others, free."""

from dataclasses import dataclass

from node.pages.rules.formats import format_core_number, format_gib


@dataclass(frozen=True, slots=True)
class MeterSegment:
    """One coloured part of a meter, in percent of its width."""

    kind: str
    start: float
    width: float


@dataclass(frozen=True, slots=True)
class Meter:
    """The meter of one resource. `exact`: the numbers as stored, shown on hover."""

    label: str
    total: int
    allocated: int
    committed: int
    others: int
    unit: str
    exact: str
    volumes: int = 0
    images: int = 0
    kept_containers: int = 0
    guest_results: int = 0

    @property
    def free(self) -> int:
        """The amount left for new deployments; never below zero. Cores that other programs use can be shared."""
        others = 0 if self.unit == "cores" else self.others
        stored = self.volumes + self.images + self.kept_containers + self.guest_results
        return max(0, self.total - self.allocated - self.committed - stored - others)

    def _format_amount(self, value: int) -> str:
        return format_core_number(value) if self.unit == "cores" else format_gib(value)

    @property
    def text(self) -> str:
        """The sentence beside the meter, and what a screen reader says."""
        total = self._format_amount(self.total)
        unit = "core" if (total, self.unit) == ("1", "cores") else self.unit
        parts = [f"{self._format_amount(self.allocated)} of {total} {unit} in use"]
        if self.committed:
            parts.append(f"{self._format_amount(self.committed)} reserved")
        if self.volumes:
            parts.append(f"{self._format_amount(self.volumes)} in volumes")
        if self.images:
            parts.append(f"{self._format_amount(self.images)} in images")
        if self.kept_containers:
            parts.append(f"{self._format_amount(self.kept_containers)} in stopped deployments")
        if self.guest_results:
            parts.append(f"{self._format_amount(self.guest_results)} in guests' results")
        if self.others:
            parts.append(f"{self._format_amount(self.others)} used by other programs")
        return " · ".join(parts)

    @property
    def segments(self) -> list[MeterSegment]:
        """The parts from left to right, cut off at the end of the bar."""
        parts: list[MeterSegment] = []
        start = 0.0
        for kind, value in (
            ("allocated", self.allocated),
            ("committed", self.committed),
            ("volumes", self.volumes),
            ("images", self.images),
            ("kept", self.kept_containers),
            ("lent", self.guest_results),
            ("others", self.others),
        ):
            width = min(100.0 - start, 100.0 * value / self.total) if self.total else 0.0
            if width > 0:
                parts.append(MeterSegment(kind, round(start, 2), round(width, 2)))
                start += width
        return parts
