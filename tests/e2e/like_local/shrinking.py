"""Makes a failing sequence smaller for as long as it still fails."""

import time
from collections.abc import Callable, Iterator
from dataclasses import MISSING, fields, is_dataclass, replace
from typing import Any

from tests.e2e.like_local.sequence import Attendance, Sequence
from tests.e2e.like_local.twins import Difference

# The elements of these fields are made simpler, but none is dropped.
_COMPLETE_FIELDS = ("commands", "paths")


def shrink_sequence(
    sequence: Sequence,
    difference: Difference,
    find_difference: Callable[[Sequence], Difference | None],
    limit_s: float,
) -> tuple[Sequence, Difference]:
    """Return the smallest failing sequence that one pass finds in time. A try costs seconds, so it makes no other."""
    deadline, position = time.monotonic() + limit_s, 0
    while time.monotonic() < deadline:
        sequence = _drop_unused_parts(sequence, difference)
        candidates = list(filter(_is_playable, _iter_simpler_values(sequence)))
        if position >= len(candidates):
            break
        if new_difference := find_difference(candidates[position]):
            sequence, difference = candidates[position], new_difference
        else:
            position += 1
    return _drop_unused_parts(sequence, difference), difference


def _drop_unused_parts(sequence: Sequence, difference: Difference) -> Sequence:
    runs = sequence.runs[: difference.run_count]
    return replace(sequence, runs=runs, commands=tuple(dict.fromkeys(map(sequence.get_command, runs))))


def _is_playable(sequence: Sequence) -> bool:
    return bool(sequence.runs) and all(
        run.attendance is Attendance.DETACH_THEN_WAIT for run in sequence.runs if run.meanwhile
    )


def _iter_simpler_values(value: Any) -> Iterator[Any]:
    """Yield copies of a dataclass without an element, or with a field at its default. The large steps come first."""
    members = [(field, getattr(value, field.name)) for field in reversed(fields(value))]
    for field, member in members:
        if not isinstance(member, tuple):
            if field.default not in (MISSING, member) and field.name != "text":
                yield replace(value, **{field.name: field.default})
        elif field.name not in _COMPLETE_FIELDS:
            if len(member) > 1:
                yield replace(value, **{field.name: ()})
            for index in range(len(member)):
                yield replace(value, **{field.name: member[:index] + member[index + 1 :]})
    for field, member in members:
        for index, element in enumerate(member if isinstance(member, tuple) else ()):
            for simpler in _iter_simpler_values(element) if is_dataclass(element) else ():
                yield replace(value, **{field.name: (*member[:index], simpler, *member[index + 1 :])})
