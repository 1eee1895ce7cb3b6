"""The part "Array" of the form: the indices or lines for which the ensemble runs."""

from collections.abc import Mapping
from dataclasses import dataclass
from functools import cached_property
from typing import Final, Self

from capabilities.rules.refusal import Refusal
from deployments.arrays.messages import RETRIES_MAX
from deployments.arrays.rules.tasks import ArrayTaskSet, require_only_tasks
from deployments.ensemble.model import Ensemble
from node.pages.rules.formats import format_count

ARRAY_NEW: Final = "/dms/node/deployment/array/new"
# The file in which the shown command expects the lines.
LINES_FILE: Final = "lines.txt"


@dataclass(frozen=True)
class ArrayFields:
    """The values of the fields, as they were typed. It is false while they ask for no array."""

    indices: str = ""
    lines: str = ""
    retries: str = ""
    grid: tuple[str, ...] = ()

    @classmethod
    def from_post(cls, form: Mapping[str, object]) -> Self:
        """Read the fields from a request."""
        indices, lines, retries = (
            str(form.get(f"array-{name}", "")) for name in ("indices", "lines", "retries")
        )
        text = lines.replace("\r\n", "\n") if lines.strip() else ""
        return cls(indices.strip(), text, retries.strip(), read_nonblank_lines(form, "array-grid"))

    def __bool__(self) -> bool:
        return bool(self.indices or self.lines or self.grid)

    @cached_property
    def _lines(self) -> list[str] | None:
        return self.lines.split("\n") if self.lines else None

    @property
    def _retries(self) -> int:
        valid_counts = {str(number): number for number in range(RETRIES_MAX + 1)}
        if (retries := valid_counts.get(self.retries or "0")) is None:
            detail = f"{self.retries[:20]!r} is no number of retries"
            raise Refusal("invalid_array", detail, status=422, hint=f"write a number from 0 to {RETRIES_MAX}")
        return retries

    def describe(self, ensemble: Ensemble | None) -> str:
        """Say what would run. Raise Refusal for wrong fields, and for an ensemble that never ends."""
        tasks, retries = ArrayTaskSet.parse(self.indices, self._lines, self.grid), self._retries
        if ensemble is not None:
            require_only_tasks(ensemble)
        at_once = f", {tasks.at_once} at once" if tasks.at_once else ""
        again = f"; a failed one runs again up to {format_count(retries, 'time')}" if retries else ""
        return f"{format_count(len(tasks.lines), 'task')}{at_once}{again}"

    @property
    def request_fields(self) -> dict[str, object]:
        """The same as members of a request. Raise Refusal."""
        return {"Indices": self.indices, "Lines": self._lines, "Retries": self._retries, "Grid": self.grid}

    @property
    def words(self) -> list[str]:
        """The same as options of the command line."""
        values = {
            "--array": self.indices,
            "--array-file": self.lines and LINES_FILE,
            "--retries": self.retries,
        }
        options = [*values.items(), *(("--grid", axis) for axis in self.grid)]
        return [word for name, value in options if value and self for word in (name, value)]


def read_nonblank_lines(form: Mapping[str, object], field: str) -> tuple[str, ...]:
    """Return the lines of a field that are not blank."""
    return tuple(filter(None, map(str.strip, str(form.get(field, "")).split("\n"))))
