"""The summary of one metrics file: its series so far, and what is needed to read on when the file has grown."""

from __future__ import annotations

import codecs
import copy
import zlib
from dataclasses import dataclass, field
from typing import Final

from capabilities.rules.text import detect_encoding
from deployments.monitoring.curves.rules.columns import (
    AXES,
    Axis,
    ColumnRoles,
    assign_column_roles,
    clean_curve_name,
)
from deployments.monitoring.curves.rules.records import (
    CsvParser,
    Record,
    UnreadableLineError,
    parse_json_line,
)
from deployments.monitoring.curves.rules.series import Series

CURVES_MAX: Final = 24
LINE_MAX_BYTES: Final = 64 << 10
# Each read repeats so many bytes. If they have changed, the file was rewritten, as Lightning does for a new column.
OVERLAP_BYTES: Final = 1_024
POSITION_MAX: Final = 2.0**53


@dataclass(slots=True)
class StepCounter:
    """Adds up steps that start again in each epoch, which would otherwise look like a resume."""

    epoch: float | None = None
    step: float = 0
    first_epoch: float = 0
    steps_per_epoch: float = 0

    def compute_total_step(self, epoch: float, step: float) -> float:
        """Return the step since the start of the training. It is `step` itself unless that has started again."""
        if (
            not self.steps_per_epoch
            and self.epoch is not None
            and epoch >= self.epoch + 1
            and step < self.step
        ):
            self.first_epoch, self.steps_per_epoch = self.epoch, self.step + max(step, 1)
        self.epoch, self.step = epoch, step
        return step + (epoch - self.first_epoch) * self.steps_per_epoch


@dataclass(slots=True)
class FileSummary:
    """The content of a file's first `offset` bytes, in bounded space."""

    is_json: bool
    # UTF-16 or UTF-32, in which case nothing is read.
    wide_encoding: str = ""
    has_invalid_utf8: bool = False
    offset: int = 0
    overlap_checksum: int | None = None
    # The bytes up to the next line break are the rest of a line that is left out.
    is_inside_line: bool = False
    # The text after the last line break, which the program may still be writing.
    last_line: str = ""
    csv: CsvParser = field(default_factory=CsvParser)
    steps: StepCounter = field(default_factory=StepCounter)
    series: dict[str, Series] = field(default_factory=dict)
    # How many cells of text each column without a series has had. It may be one of dates or remarks.
    text_cells: dict[str, int] = field(default_factory=dict)
    rows: int = 0
    skipped_bytes: int = 0
    unreadable_lines: int = 0
    unreadable_values: int = 0
    has_more_curves: bool = False

    @property
    def read_from(self) -> int:
        """Where the next block must begin."""
        return max(0, self.offset - OVERLAP_BYTES)

    def is_continued_by(self, block: bytes) -> bool:
        """Say whether a block that was read at `read_from` is from the file that this summary describes."""
        return self.overlap_checksum in (None, zlib.crc32(block[: self.offset - self.read_from]))

    def add_block(self, block: bytes) -> None:
        """Add the whole lines of a block that was read at `read_from`."""
        start = self.read_from
        new_bytes = block[self.offset - start :]
        # A power cut can leave zeros in a file, which say nothing about its encoding.
        if not self.offset and any(new_bytes[:4]):
            encoding = detect_encoding(new_bytes).upper()
            self.wide_encoding = "" if encoding.startswith("UTF-8") else encoding
        self.offset += len(new_bytes) if self.wide_encoding else self._add_whole_lines(new_bytes)
        self.overlap_checksum = zlib.crc32(block[self.read_from - start : self.offset - start])
        for series in self.series.values():
            series.compact()

    def _add_whole_lines(self, new_bytes: bytes) -> int:
        """Add the lines that have their line break, and return how many bytes need not be read again."""
        length = max(new_bytes.rfind(b"\n"), new_bytes.rfind(b"\r")) + 1
        lines = new_bytes[:length].splitlines()
        if lines and self.is_inside_line:
            lines, self.is_inside_line = lines[1:], False
        for line in lines:
            self.has_invalid_utf8 |= line.decode(errors="ignore").encode() != line
            self.add_line(_decode_line(line))
        if len(new_bytes) - length > LINE_MAX_BYTES:
            self.unreadable_lines += not self.is_inside_line
            self.is_inside_line = True
            length = len(new_bytes)
        self.last_line = "" if self.is_inside_line else _decode_line(new_bytes[length:])
        return length

    def skip_bytes(self, count: int) -> None:
        """Leave out a part of the file."""
        self.offset += count
        self.skipped_bytes += count
        self.is_inside_line, self.last_line, self.overlap_checksum = True, "", None

    def include_last_line(self, *, has_finished: bool) -> FileSummary:
        """Return the summary with the line that has no line break, if that line is whole.

        Half a JSON object does not parse. Half a CSV row looks whole, so it counts only after the job has finished.
        """
        if not self.last_line or not (self.is_json or has_finished):
            return self
        extended = copy.deepcopy(self)
        extended.add_line(self.last_line)
        return self if extended.unreadable_lines > self.unreadable_lines else extended

    def add_line(self, line: str) -> None:
        """Add the records of a line, or count it as unreadable."""
        if not line or line.isspace():
            return
        if len(line) > LINE_MAX_BYTES:
            self.unreadable_lines += 1
            return
        try:
            for record in parse_json_line(line.strip()) if self.is_json else self.csv.parse_line(line):
                self._add_record(record)
        except UnreadableLineError:
            self.unreadable_lines += 1

    def _add_record(self, record: Record) -> None:
        self.rows += 1
        roles = assign_column_roles(tuple(record))
        axis, position = self._locate_record(record, roles)
        prefix = "".join(f"{record[name]}/" for name in roles.labels if isinstance(record[name], str))
        for column in roles.metrics:
            name, value = clean_curve_name(prefix + column), record[column]
            if isinstance(value, float):
                self._add_value(name, axis, position, value)
            elif name in self.series:
                self.unreadable_values += 1
            elif name in self.text_cells or len(self.text_cells) < CURVES_MAX:
                self.text_cells[name] = self.text_cells.get(name, 0) + 1

    def _locate_record(self, record: Record, roles: ColumnRoles) -> tuple[Axis, float]:
        step, epoch = _read_position(record, roles.step), _read_position(record, roles.epoch)
        if step is not None:
            return "step", step if epoch is None else self.steps.compute_total_step(epoch, step)
        return ("row", float(self.rows)) if epoch is None else ("epoch", epoch)

    def _add_value(self, name: str, axis: Axis, position: float, value: float) -> None:
        series = self.series.get(name)
        if series is None and len(self.series) >= CURVES_MAX:
            self.has_more_curves = True
            return
        # A first record with the settings of a run has no step, but may have the learning rate.
        if series is None or (axis != series.axis and AXES.index(axis) < AXES.index(series.axis)):
            series = self.series[name] = Series(axis)
            self.unreadable_values += self.text_cells.pop(name, 0)
        if axis == series.axis:
            series.add_value(position, value)
        else:
            self.unreadable_values += 1


def _read_position(record: Record, column: str | None) -> float | None:
    cell = None if column is None else record[column]
    if isinstance(cell, str):  # such as "3/10"
        number = cell.partition("/")[0]
        cell = float(number) if number.isdecimal() else None
    return cell if cell is not None and abs(cell) <= POSITION_MAX else None


def _decode_line(line: bytes) -> str:
    """Return a line without byte order marks and zeros. Invalid bytes are escaped, so that names stay distinct."""
    return line.replace(codecs.BOM_UTF8, b"").replace(b"\0", b"").decode(errors="backslashreplace")
