"""The tasks of an array: their indices or lines, and the ensemble that each one runs."""

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Final, Self

from capabilities.config.numbers import NUMBERS
from capabilities.rules.variables import drop_variables
from deployments.arrays.rules.grid import (
    ParameterGrid,
    build_invalid_array_refusal,
    fill_placeholders,
)
from deployments.ensemble.model import AllocationSpec, AllocationType, Ensemble
from deployments.ensemble.parts import add_default_environment

INDEX: Final = "DMS_ARRAY_INDEX"
LINE: Final = "DMS_ARRAY_LINE"
COUNT: Final = "DMS_ARRAY_COUNT"
LINE_MAX_BYTES: Final = 8_192
ADDED_CHARS_MAX: Final = 65_536
NAME_LENGTH: Final = 50
FORMAT_HINT: Final = "write 0-99, 1,5,7 or 0-99:10; %20 at the end lets 20 run at once"
_RANGE: Final = re.compile(r"([0-9]{1,9})(?:-([0-9]{1,9})(?::([0-9]{1,9}))?)?")
_AT_ONCE: Final = re.compile(r"[0-9]{1,9}")


@dataclass(frozen=True, slots=True)
class ArrayTaskSet:
    """The line of each index, empty in an array without lines. `at_once` is 0 if any number may run."""

    lines: dict[int, str]
    at_once: int = 0
    grid: ParameterGrid = ParameterGrid()

    @classmethod
    def parse(cls, text: str, lines: Sequence[str] | None = None, axes: Sequence[str] = ()) -> Self:
        """Read indices such as `0-999%20`. Raise Refusal.

        With `lines`, an index is the number of a line, from 1. Blank lines get no task, and no indices mean all lines.
        With the `axes` of a grid, it is the number of a combination, from 0. People search its line for values.
        """
        ranges, limited, concurrency = (part.strip() for part in text.partition("%"))
        if limited and not (_AT_ONCE.fullmatch(concurrency) and int(concurrency)):
            raise build_invalid_array_refusal(
                f"%{concurrency[:20]} is no number of tasks that run at once", FORMAT_HINT
            )
        if grid := ParameterGrid.parse(axes):
            if lines is not None:
                raise build_invalid_array_refusal(
                    "an array has a grid or lines, not both", "a line can hold several values"
                )
            return cls(_list_combinations(grid, ranges), int(concurrency or 0), grid)
        if lines is None:
            return cls(dict.fromkeys(_parse_indices(ranges), ""), int(concurrency or 0))
        numbers = _parse_indices(ranges) if ranges else range(1, len(lines) + 1)
        chosen = {number: line for number in numbers if (line := _get_valid_line(lines, number)).strip()}
        if not chosen:
            raise build_invalid_array_refusal("there is no line with text", "write one line for each task")
        _validate_task_count(len(chosen))
        return cls(chosen, int(concurrency or 0))


def _list_combinations(grid: ParameterGrid, ranges: str) -> dict[int, str]:
    _validate_task_count(0 if ranges else grid.size)
    indices = _parse_indices(ranges) if ranges else range(grid.size)
    if indices[-1] >= grid.size:
        raise build_invalid_array_refusal(
            f"there is no combination {indices[-1]}", f"the grid has 0 to {grid.size - 1}"
        )
    return {index: " ".join(map("=".join, grid.get_combination(index).items())) for index in indices}


def _parse_indices(text: str) -> list[int]:
    if not text:
        raise build_invalid_array_refusal("the indices are missing", FORMAT_HINT)
    indices: set[int] = set()
    for part in (piece.strip() for piece in text.split(",")):
        match = _RANGE.fullmatch(part)
        if match is None:
            raise build_invalid_array_refusal(f"{part[:30]!r} is neither an index nor a range", FORMAT_HINT)
        first, last, step = int(match[1]), int(match[2] or match[1]), int(match[3] or 1)
        if last < first or not step:
            raise build_invalid_array_refusal(
                f"the range {part} has no index", "put the smaller number first, and a step above 0"
            )
        numbers = range(first, last + 1, step)
        _validate_task_count(len(indices) + len(numbers))
        if duplicates := indices.intersection(numbers):
            raise build_invalid_array_refusal(
                f"the index {min(duplicates)} appears twice", "name each index once"
            )
        indices.update(numbers)
    return sorted(indices)


def format_indices(indices: Sequence[int]) -> str:
    """Write ascending indices as ranges, such as `0-98:2,101`."""
    parts, first = [], 0
    while first < len(indices):
        last = min(first + 1, len(indices) - 1)
        step = indices[last] - indices[first]
        while last + 1 < len(indices) and indices[last + 1] - indices[last] == step:
            last += 1
        if last > first + 1:
            parts.append(f"{indices[first]}-{indices[last]}" + (f":{step}" if step > 1 else ""))
            first = last
        else:
            parts.append(str(indices[first]))
        first += 1
    return ",".join(parts)


def _get_valid_line(lines: Sequence[str], number: int) -> str:
    if not 1 <= number <= len(lines):
        raise build_invalid_array_refusal(
            f"there is no line {number}", f"the lines have the numbers 1 to {len(lines)}"
        )
    line = lines[number - 1]
    if re.search("[\0\ud800-\udfff]", line):
        raise build_invalid_array_refusal(f"line {number} is no text", "a variable holds UTF-8 without NUL")
    if len(line.encode()) > LINE_MAX_BYTES:
        raise build_invalid_array_refusal(
            f"line {number} has more than {LINE_MAX_BYTES} bytes", "let it name an uploaded file"
        )
    return line


def _validate_task_count(count: int) -> None:
    if count > NUMBERS.array_tasks_max:
        raise build_invalid_array_refusal(
            f"an array has at most {NUMBERS.array_tasks_max:,} tasks", "give each task more to do"
        )


def require_only_tasks(ensemble: Ensemble) -> None:
    """Raise Refusal unless the ensemble ends by itself."""
    for name, spec in ensemble.allocations.items():
        if spec.type != AllocationType.TASK:
            raise build_invalid_array_refusal(
                f"{name} is a service, which never ends: an array needs tasks",
                f"write `type: task` in allocations.{name}",
            )


def require_bounded_commands(ensemble: Ensemble, grid: ParameterGrid) -> None:
    """Raise Refusal if the grid's values would swell the commands. Each task stores its own, without another check."""
    workloads = (spec.workload for spec in ensemble.allocations.values())
    words = (word for workload in workloads for word in (*workload.entrypoint, *workload.cmd))
    if grid.measure_added_chars(words) > ADDED_CHARS_MAX:
        raise build_invalid_array_refusal(
            f"the values of the grid add more than {ADDED_CHARS_MAX:,} characters to the command",
            "let the program read them from its variables",
        )


def format_task_name(array: str, index: int) -> str:
    """Return the name of the deployments of a task."""
    return f"{array[:NAME_LENGTH]}#{index}"


def build_task_ensemble(
    ensemble: Ensemble, *, index: int, line: str, count: int, values: Mapping[str, str] | None = None
) -> Ensemble:
    """Return the ensemble with the variables of one task. They are plain text: a line cannot name a secret.

    The `values` of a grid replace variables of the same names, which are then their defaults. They also
    replace `{NAME}` in the command.
    """
    variables = {INDEX: str(index), COUNT: str(count), **(values or ({LINE: line} if line else {}))}

    def drop_overridden(entries: Sequence[str]) -> tuple[str, ...]:
        return tuple(drop_variables(entries, values or ()))

    def fill_words(words: Sequence[str]) -> tuple[str, ...]:
        return tuple(fill_placeholders(word, values or {}) for word in words)

    def add_task_variables(spec: AllocationSpec) -> AllocationSpec:
        plain, secret = (
            drop_overridden(spec.workload.environment),
            drop_overridden(spec.workload.secret_environment),
        )
        workload = replace(
            spec.workload,
            environment=plain,
            secret_environment=secret,
            entrypoint=fill_words(spec.workload.entrypoint),
            cmd=fill_words(spec.workload.cmd),
        )
        return add_default_environment(replace(spec, workload=workload), variables)

    return replace(
        ensemble, allocations={name: add_task_variables(spec) for name, spec in ensemble.allocations.items()}
    )
