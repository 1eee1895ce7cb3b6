"""The tasks of an array: their indices or lines, and the ensemble that each one runs."""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Final, Self

from capabilities.rules.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from deployments.spec.ensemble.model import AllocationType, Ensemble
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

    @classmethod
    def parse(cls, text: str, lines: Sequence[str] | None = None) -> Self:
        """Read indices such as `0-999%20`. Raise Refusal.

        With `lines`, an index is the number of a line, from 1. Blank lines get no task, and no indices mean all lines.
        """
        ranges, limited, most = (part.strip() for part in text.partition("%"))
        if limited and not (_AT_ONCE.fullmatch(most) and int(most)):
            raise _invalid(f"%{most[:20]} is no number of tasks that run at once", FORMS)
        if lines is None:
            return cls(dict.fromkeys(_indices(ranges), ""), int(most or 0))
        numbers = _indices(ranges) if ranges else range(1, len(lines) + 1)
        chosen = {number: line for number in numbers if (line := _line(lines, number)).strip()}
        if not chosen:
            raise _invalid("there is no line with text", "write one line for each task")
        _demand_few(len(chosen))
        return cls(chosen, int(most or 0))


def _indices(text: str) -> list[int]:
    if not text:
        raise _invalid("the indices are missing", FORMS)
    found: set[int] = set()
    for part in (one.strip() for one in text.split(",")):
        match = _RANGE.fullmatch(part)
        if match is None:
            raise _invalid(f"{part[:30]!r} is neither an index nor a range", FORMS)
        first, last, step = int(match[1]), int(match[2] or match[1]), int(match[3] or 1)
        if last < first or not step:
            raise _invalid(
                f"the range {part} has no index", "put the smaller number first, and a step above 0"
            )
        numbers = range(first, last + 1, step)
        _demand_few(len(found) + len(numbers))
        if twice := found.intersection(numbers):
            raise _invalid(f"the index {min(twice)} appears twice", "name each index once")
        found.update(numbers)
    return sorted(found)


def _line(lines: Sequence[str], number: int) -> str:
    if not 1 <= number <= len(lines):
        raise _invalid(f"there is no line {number}", f"the lines have the numbers 1 to {len(lines)}")
    line = lines[number - 1]
    if re.search("[\0\ud800-\udfff]", line):
        raise _invalid(f"line {number} is no text", "a variable holds UTF-8 without NUL")
    if len(line.encode()) > LINE_MAX_BYTES:
        raise _invalid(f"line {number} has more than {LINE_MAX_BYTES} bytes", "let it name an uploaded file")
    return line


def _demand_few(count: int) -> None:
    if count > NUMBERS.array_tasks_max:
        raise _invalid(f"an array has at most {NUMBERS.array_tasks_max:,} tasks", "give each task more to do")


def _invalid(fault: str, hint: str) -> Refusal:
    return Refusal("invalid_array", fault, status=422, hint=hint)


def demand_tasks(ensemble: Ensemble) -> None:
    """Raise Refusal unless the ensemble ends by itself."""
    for name, spec in ensemble.allocations.items():
        if spec.type != AllocationType.TASK:
            raise _invalid(
                f"{name} is a service, which never ends: an array needs tasks",
                f"write `type: task` in allocations.{name}",
            )


def task_name(array: str, index: int) -> str:
    """Return the name of the deployments of a task."""
    return f"{array[:NAME_LENGTH]}#{index}"


def task_ensemble(ensemble: Ensemble, *, index: int, line: str, count: int) -> Ensemble:
    """Return the ensemble with the variables of one task. They are plain text: a line cannot name a secret."""
    values = {INDEX: str(index), COUNT: str(count)} | ({LINE: line} if line else {})
    specs = {name: with_environment(spec, values) for name, spec in ensemble.allocations.items()}
    return replace(ensemble, allocations=specs)
