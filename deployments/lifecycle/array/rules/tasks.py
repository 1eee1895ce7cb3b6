"""The tasks of an array: their indices or lines, and the ensemble that each one runs."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Final, Self

from capabilities.config.numbers import NUMBERS
from deployments.lifecycle.array.rules.grid import Grid, invalid
from deployments.spec.ensemble.model import AllocationSpec, AllocationType, Ensemble
from deployments.spec.ensemble.parts import with_environment

INDEX: Final = "DMS_ARRAY_INDEX"
LINE: Final = "DMS_ARRAY_LINE"
COUNT: Final = "DMS_ARRAY_COUNT"
LINE_MAX_BYTES: Final = 8_192
NAME_LENGTH: Final = 50
FORMS: Final = "write 0-99, 1,5,7 or 0-99:10; %20 at the end lets 20 run at once"
_RANGE: Final = re.compile(r"([0-9]{1,9})(?:-([0-9]{1,9})(?::([0-9]{1,9}))?)?")
_AT_ONCE: Final = re.compile(r"[0-9]{1,9}")


@dataclass(frozen=True, slots=True)
class Tasks:
    """The line of each index, empty in an array without lines. `at_once` is 0 if any number may run."""

    lines: dict[int, str]
    at_once: int = 0
    grid: Grid = Grid()

    @classmethod
    def parse(cls, text: str, lines: Sequence[str] | None = None, axes: Sequence[str] = ()) -> Self:
        """Read indices such as `0-999%20`. Raise Refusal.

        With `lines`, an index is the number of a line, from 1. Blank lines get no task, and no indices mean all lines.
        With the `axes` of a grid, it is the number of a combination, from 0. People search its line for values.
        """
        ranges, limited, most = (part.strip() for part in text.partition("%"))
        if limited and not (_AT_ONCE.fullmatch(most) and int(most)):
            raise invalid(f"%{most[:20]} is no number of tasks that run at once", FORMS)
        if grid := Grid.parse(axes):
            if lines is not None:
                raise invalid("an array has a grid or lines, not both", "a line can hold several values")
            return cls(_combinations(grid, ranges), int(most or 0), grid)
        if lines is None:
            return cls(dict.fromkeys(_indices(ranges), ""), int(most or 0))
        numbers = _indices(ranges) if ranges else range(1, len(lines) + 1)
        chosen = {number: line for number in numbers if (line := _line(lines, number)).strip()}
        if not chosen:
            raise invalid("there is no line with text", "write one line for each task")
        _demand_few(len(chosen))
        return cls(chosen, int(most or 0))


def _combinations(grid: Grid, ranges: str) -> dict[int, str]:
    _demand_few(0 if ranges else grid.size)
    indices = _indices(ranges) if ranges else range(grid.size)
    if indices[-1] >= grid.size:
        raise invalid(f"there is no combination {indices[-1]}", f"the grid has 0 to {grid.size - 1}")
    return {index: " ".join(map("=".join, grid.values(index).items())) for index in indices}


def _indices(text: str) -> list[int]:
    if not text:
        raise invalid("the indices are missing", FORMS)
    found: set[int] = set()
    for part in (one.strip() for one in text.split(",")):
        match = _RANGE.fullmatch(part)
        if match is None:
            raise invalid(f"{part[:30]!r} is neither an index nor a range", FORMS)
        first, last, step = int(match[1]), int(match[2] or match[1]), int(match[3] or 1)
        if last < first or not step:
            raise invalid(
                f"the range {part} has no index", "put the smaller number first, and a step above 0"
            )
        numbers = range(first, last + 1, step)
        _demand_few(len(found) + len(numbers))
        if twice := found.intersection(numbers):
            raise invalid(f"the index {min(twice)} appears twice", "name each index once")
        found.update(numbers)
    return sorted(found)


def _line(lines: Sequence[str], number: int) -> str:
    if not 1 <= number <= len(lines):
        raise invalid(f"there is no line {number}", f"the lines have the numbers 1 to {len(lines)}")
    line = lines[number - 1]
    if re.search("[\0\ud800-\udfff]", line):
        raise invalid(f"line {number} is no text", "a variable holds UTF-8 without NUL")
    if len(line.encode()) > LINE_MAX_BYTES:
        raise invalid(f"line {number} has more than {LINE_MAX_BYTES} bytes", "let it name an uploaded file")
    return line


def _demand_few(count: int) -> None:
    if count > NUMBERS.array_tasks_max:
        raise invalid(f"an array has at most {NUMBERS.array_tasks_max:,} tasks", "give each task more to do")


def demand_tasks(ensemble: Ensemble) -> None:
    """Raise Refusal unless the ensemble ends by itself."""
    for name, spec in ensemble.allocations.items():
        if spec.type != AllocationType.TASK:
            raise invalid(
                f"{name} is a service, which never ends: an array needs tasks",
                f"write `type: task` in allocations.{name}",
            )


def task_name(array: str, index: int) -> str:
    """Return the name of the deployments of a task."""
    return f"{array[:NAME_LENGTH]}#{index}"


def task_ensemble(
    ensemble: Ensemble, *, index: int, line: str, count: int, values: Mapping[str, str] | None = None
) -> Ensemble:
    """Return the ensemble with the variables of one task. They are plain text: a line cannot name a secret.

    The `values` of a grid replace variables of the same names, which are then their defaults.
    """
    variables = {INDEX: str(index), COUNT: str(count), **(values or ({LINE: line} if line else {}))}

    def without(entries: Sequence[str]) -> tuple[str, ...]:
        return tuple(entry for entry in entries if entry.partition("=")[0] not in (values or ()))

    def of_task(spec: AllocationSpec) -> AllocationSpec:
        plain, secret = without(spec.workload.environment), without(spec.workload.secret_environment)
        workload = replace(spec.workload, environment=plain, secret_environment=secret)
        return with_environment(replace(spec, workload=workload), variables)

    return replace(ensemble, allocations={name: of_task(spec) for name, spec in ensemble.allocations.items()})
