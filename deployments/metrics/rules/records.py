"""Turns CSV, JSON Lines and `trainer_state.json` into records, and tells the roles of their columns."""

import csv
import json
import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from functools import lru_cache
from typing import Final, Literal

from deployments.metrics.rules.numbers import MISSING_VALUES, has_decimal_comma, parse_number

# A cell is a number, or text that is none. A record leaves empty cells out.
Record = dict[str, float | str]

# A comma may be a decimal mark and a space a part of a name, so they are tried last.
DELIMITERS: Final = ("\t", ";", "|", ",", " ")
HEADER_CANDIDATES_MAX: Final = 4
NESTING_MAX: Final = 3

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


HISTORY_START: Final = re.compile(r'"log_history"\s*:\s*\[')
SEPARATOR: Final = re.compile(r"[\s,]*")
ENTRY_MAX_BYTES: Final = 256 << 10
DECODER: Final = json.JSONDecoder(parse_int=float)


class UnreadableLineError(ValueError):
    """A line that is neither a record nor a header, a comment or a title."""


@dataclass(slots=True)
class CsvParser:
    """Parses the lines of one CSV file in their order.

    A line without numbers may be a header, a title or a row of units. The next line with numbers decides. So a
    program may also write its header again after a resume, and with other columns.
    """

    delimiter: str = ","
    header: list[str] = field(default_factory=list)
    header_candidates: list[str] = field(default_factory=list)
    decimal_comma: bool = False

    def parse_line(self, line: str) -> list[Record]:
        """Return the record of a line, if it has one. Raise UnreadableLineError."""
        if self.header and not self.header_candidates and (record := self._parse_row(line)):
            return [record]
        if line.startswith("#") or not _has_numbers(line):
            if any(map(str.isalpha, line)):
                self.header_candidates = [*self.header_candidates, line][-HEADER_CANDIDATES_MAX:]
            return []
        self._choose_header(line)
        if record := self._parse_row(line):
            return [record]
        if has_axis_column(tuple(_split_cells(line, self.delimiter))):  # a header with a number as a name
            self.header_candidates = [line]
            return []
        raise UnreadableLineError

    def _choose_header(self, row: str) -> None:
        """Take the candidate that fits a row: the last one that names an axis, else the first header of a file."""
        fitting = [
            (delimiter, names)
            for candidate in reversed(self.header_candidates)
            for delimiter in DELIMITERS
            if _fits_row(names := _split_cells(candidate.lstrip("# "), delimiter), row, delimiter)
        ]
        fitting.sort(key=lambda choice: (not has_axis_column(tuple(choice[1])), len(choice[1]) == 1))
        if fitting and (not self.header or has_axis_column(tuple(fitting[0][1]))):
            self.delimiter, names = fitting[0]
            self.header = _number_duplicates(names)
        if self.header:
            self.header_candidates = []

    def _parse_row(self, line: str) -> Record | None:
        """Return the cells of a line, unless it has no number or more cells than the header."""
        cells = _split_cells(line, self.delimiter)
        if line.startswith("#") or any(cells[len(self.header) :]):
            return None
        if not self.decimal_comma and (self.delimiter != "," or '"' in line):
            self.decimal_comma = any(has_decimal_comma(cell, self.delimiter) for cell in cells)
        record: Record = {}
        has_number = False
        for name, cell in zip(self.header, cells, strict=False):
            if name and cell.lower() not in MISSING_VALUES:
                number = parse_number(cell, decimal_comma=self.decimal_comma)
                record[name] = cell if number is None else number
                has_number |= number is not None
        return record if has_number else None


def _split_cells(line: str, delimiter: str) -> list[str]:
    if '"' in line:
        cells = next(csv.reader([line], delimiter=delimiter, skipinitialspace=True))
    else:
        cells = line.split(None if delimiter == " " else delimiter)
    return [cell.strip() for cell in cells]


def _is_number(cell: str) -> bool:
    return parse_number(cell) is not None or parse_number(cell, decimal_comma=True) is not None


def _has_numbers(line: str) -> bool:
    """Say whether a line looks like a row. Between spaces, one number is not enough: titles have them, too."""
    if all(map(_is_number, line.split())):
        return True
    return any(_is_number(cell) for delimiter in ",;\t|" for cell in _split_cells(line, delimiter))


def _fits_row(names: list[str], row: str, delimiter: str) -> bool:
    cells = _split_cells(row, delimiter)
    if len(names) == 1:
        return len(cells) == 1 and _is_number(cells[0]) and delimiter == ","
    return len(cells) > 1 and not any(cells[len(names) :]) and any(map(_is_number, cells))


def _number_duplicates(names: list[str]) -> list[str]:
    counts: dict[str, int] = {}
    numbered = []
    for name in names:
        counts[name] = counts.get(name, 0) + 1
        numbered.append(f"{name} ({counts[name]})" if name and counts[name] > 1 else name)
    return numbered


def parse_json_line(line: str) -> list[Record]:
    """Return the records of a line that has an object, or an array of objects. Raise UnreadableLineError."""
    if line.startswith(("#", "//", "```")) or line in ("[", "]"):
        return []
    try:
        document = json.loads(line.removesuffix(","), parse_int=float)
    except ValueError, RecursionError:
        raise UnreadableLineError from None
    objects = document if isinstance(document, list) else [document]
    if not all(isinstance(item, dict) for item in objects):
        raise UnreadableLineError
    return [dict(flatten_object(item)) for item in objects]


def flatten_object(
    members: Mapping[str, object], prefix: str = "", depth: int = 1
) -> Iterator[tuple[str, float | str]]:
    """Yield the numbers and texts of a JSON object, and those of nested ones by their paths."""
    for name, value in members.items():
        if isinstance(value, float):
            yield prefix + name, value
        elif isinstance(value, str) and value.lower() not in MISSING_VALUES:
            number = parse_number(value)
            yield prefix + name, value if number is None else number
        elif isinstance(value, dict) and depth < NESTING_MAX:
            yield from flatten_object(value, f"{prefix}{name}/", depth + 1)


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


@dataclass(slots=True)
class HistoryParser:
    """Parses one file in its order. `place` says where it has got to, relative to the list."""

    place: Literal["before", "inside", "after", "damaged"] = "before"

    def parse_block(self, data: bytes) -> tuple[list[Record], int]:
        """Return the whole entries, and how many bytes need not be read again."""
        # With this error handler, any text encodes to the bytes that it came from.
        text, offset = data.decode(errors="surrogateescape"), 0
        records: list[Record] = []
        if self.place == "before":
            if (start := HISTORY_START.search(text)) is None:
                return [], max(0, len(data) - ENTRY_MAX_BYTES)
            self.place, offset = "inside", start.end()
        while self.place == "inside" and (separator := SEPARATOR.match(text, offset)):
            offset = separator.end()
            if text.startswith("]", offset):
                self.place = "after"
                break
            try:
                entry, end = DECODER.raw_decode(text, offset)
            except ValueError, RecursionError:
                if len(text) - offset <= ENTRY_MAX_BYTES // 4:  # the rest of it is still to come
                    return records, len(text[:offset].encode(errors="surrogateescape"))
                entry, end = None, offset
            if isinstance(entry, dict):
                records.append(dict(flatten_object(entry)))
            else:
                self.place = "damaged"
            offset = end
        return records, len(data)
