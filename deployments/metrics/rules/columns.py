"""The roles of a metrics file's columns, which follow from their names."""

import re
from dataclasses import dataclass
from functools import lru_cache
from typing import Final, Literal

# The horizontal axes, the best first. `row` counts the records of a file that has none of the others.
Axis = Literal["step", "epoch", "episode", "row"]
AXES: Final[tuple[Axis, ...]] = ("step", "epoch", "episode", "row")

STEP_NAMES: Final = (
    *("globalstep", "trainerglobalstep", "step", "steps", "currentsteps"),
    *("iteration", "iter", "batch", "batchidx"),
)
AXIS_NAMES: Final[dict[Axis, tuple[str, ...]]] = {
    "step": STEP_NAMES,
    "epoch": ("epoch", "epochs"),
    "episode": ("episode", "episodes"),
}
# Text in these columns says which curve a row belongs to, as in `step,split,loss`.
LABEL_NAMES: Final = ("split", "phase", "stage", "mode", "metric", "name", "tag")
CLOCK_NAMES: Final = ("timestamp", "walltime")
NAME_MAX_CHARS: Final = 80


@dataclass(frozen=True, slots=True)
class ColumnRoles:
    """The names of a record's columns by their roles. A label that is a number counts as a metric."""

    axes: tuple[tuple[Axis, str], ...]
    labels: tuple[str, ...]
    metrics: tuple[str, ...]


@lru_cache(maxsize=32)
def assign_column_roles(names: tuple[str, ...]) -> ColumnRoles:
    """Return the roles of columns. Case, spaces and punctuation in their names do not matter."""
    by_key = {re.sub(r"[\W_]", "", name).lower(): name for name in names}

    def find_columns(keys: tuple[str, ...]) -> list[str]:
        return [by_key[key] for key in keys if key in by_key]

    counters = {axis: find_columns(keys) for axis, keys in AXIS_NAMES.items()}
    others = set(find_columns(CLOCK_NAMES)).union(*counters.values())
    return ColumnRoles(
        axes=tuple((axis, columns[0]) for axis, columns in counters.items() if columns),
        labels=tuple(find_columns(LABEL_NAMES)),
        metrics=tuple(name for name in names if name not in others),
    )


def has_axis_column(names: tuple[str, ...]) -> bool:
    """Say whether one of the names is that of a step, an epoch or an episode."""
    return bool(assign_column_roles(names).axes)


@lru_cache(maxsize=256)
def clean_curve_name(name: str) -> str:
    """Return a name of bounded length, without characters that control a terminal or cannot be encoded."""
    if len(name) > NAME_MAX_CHARS:
        # Long names tend to differ at their ends.
        name = f"{name[: NAME_MAX_CHARS // 2]}…{name[-NAME_MAX_CHARS // 2 + 1 :]}"
    return "".join(character if character.isprintable() else " " for character in name)
