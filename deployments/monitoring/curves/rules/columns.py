"""The roles of a metrics file's columns, which follow from their names."""

from __future__ import annotations

import re
from dataclasses import dataclass
from functools import lru_cache
from typing import Final, Literal

# The horizontal axes, the best first. `row` counts the records of a file that has neither of the others.
Axis = Literal["step", "epoch", "row"]
AXES: Final[tuple[Axis, ...]] = ("step", "epoch", "row")

STEP_NAMES: Final = (
    *("globalstep", "trainerglobalstep", "step", "steps", "currentsteps"),
    *("iteration", "iter", "batch", "batchidx"),
)
EPOCH_NAMES: Final = ("epoch", "epochs")
# Text in these columns says which curve a row belongs to, as in `step,split,loss`.
LABEL_NAMES: Final = ("split", "phase", "stage", "mode", "metric", "name", "tag")
CLOCK_NAMES: Final = ("timestamp", "walltime")
NAME_MAX_CHARS: Final = 80


@dataclass(frozen=True, slots=True)
class ColumnRoles:
    """The names of a record's columns by their roles. A label that is a number counts as a metric."""

    step: str | None
    epoch: str | None
    labels: tuple[str, ...]
    metrics: tuple[str, ...]


@lru_cache(maxsize=32)
def assign_column_roles(names: tuple[str, ...]) -> ColumnRoles:
    """Return the roles of columns. Case, spaces and punctuation in their names do not matter."""
    by_key = {re.sub(r"[\W_]", "", name).lower(): name for name in names}
    steps, epochs, labels, clocks = (
        [by_key[key] for key in keys if key in by_key]
        for keys in (STEP_NAMES, EPOCH_NAMES, LABEL_NAMES, CLOCK_NAMES)
    )
    others = {*steps, *epochs, *clocks}
    return ColumnRoles(
        step=next(iter(steps), None),
        epoch=next(iter(epochs), None),
        labels=tuple(labels),
        metrics=tuple(name for name in names if name not in others),
    )


def has_axis_column(names: tuple[str, ...]) -> bool:
    """Say whether one of the names is that of a step or an epoch."""
    roles = assign_column_roles(names)
    return bool(roles.step or roles.epoch)


@lru_cache(maxsize=256)
def clean_curve_name(name: str) -> str:
    """Return a name of bounded length, without characters that control a terminal or cannot be encoded."""
    if len(name) > NAME_MAX_CHARS:
        # Long names tend to differ at their ends.
        name = f"{name[: NAME_MAX_CHARS // 2]}…{name[-NAME_MAX_CHARS // 2 + 1 :]}"
    return "".join(character if character.isprintable() else " " for character in name)
