"""Turns a line of a CSV or JSON Lines file into records: cells by the names of their columns."""

import csv
import json
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from typing import Final

from deployments.metrics.rules.columns import has_axis_column
from deployments.metrics.rules.numbers import MISSING_VALUES, has_decimal_comma, parse_number

# A cell is a number, or text that is none. A record leaves empty cells out.
Record = dict[str, float | str]

# A comma may be a decimal mark and a space a part of a name, so they are tried last.
DELIMITERS: Final = ("\t", ";", "|", ",", " ")
HEADER_CANDIDATES_MAX: Final = 4
NESTING_MAX: Final = 3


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
