"""The summary of one metrics file: its series so far, and what is needed to read on when the file has grown."""

import codecs
import copy
import zlib
from dataclasses import dataclass, field
from typing import Final

from capabilities.rules.text import detect_encoding
from deployments.metrics.rules.columns import has_axis_column
from deployments.metrics.rules.files import FileFormat
from deployments.metrics.rules.records import CsvParser, UnreadableLineError, parse_json_line
from deployments.metrics.rules.table import SeriesTable
from deployments.metrics.rules.trainer_state import HistoryParser
from deployments.results.listing import GIVEN_END_BYTES, GivenContent
lazy from deployments.metrics.rules.events import parse_events

LINE_MAX_BYTES: Final = 64 << 10
# Each read repeats so many bytes. If they have changed, the file was rewritten, as Lightning does for a new column.
OVERLAP_BYTES: Final = GIVEN_END_BYTES


@dataclass(slots=True)
class FileSummary:
    """The content of a file's first `offset` bytes, in bounded space."""

    format: FileFormat
    # UTF-16 or UTF-32, in which case nothing is read.
    wide_encoding: str = ""
    has_invalid_utf8: bool = False
    offset: int = 0
    overlap_checksum: int | None = None
    # The next bytes are the rest of a line, or of an event, that is left out.
    is_inside_line: bool = False
    # The text after the last line break, which the program may still be writing.
    last_line: str = ""
    csv: CsvParser = field(default_factory=CsvParser)
    history: HistoryParser = field(default_factory=HistoryParser)
    table: SeriesTable = field(default_factory=SeriesTable)
    skipped_bytes: int = 0
    unreadable_lines: int = 0
    has_other_values: bool = False

    @property
    def is_other_table(self) -> bool:
        """Whether this is a `results.csv` that does not begin with epochs or steps, such as one of predictions."""
        return self.format == "results" and not has_axis_column(tuple(self.csv.header[:1]))

    @property
    def read_from(self) -> int:
        """Where the next block must begin."""
        return max(0, self.offset - OVERLAP_BYTES)

    def is_cut_off(self, size_bytes: int) -> bool:
        """Say whether a file that has been read to its end stops in the middle of a record."""
        if self.format == "trainer":
            return self.history.place == "inside"
        if self.format == "events":
            return self.offset != size_bytes and not self.is_inside_line
        return bool(self.last_line.strip())

    def start_again(self) -> FileSummary:
        """Return an empty summary whose table knows what this one's has learned."""
        return FileSummary(self.format, table=self.table.start_again())

    def is_continued_by(self, block: bytes) -> bool:
        """Say whether a block that was read at `read_from` is from the file that this summary describes."""
        return self.overlap_checksum in (None, zlib.crc32(block[: self.offset - self.read_from]))

    def add_block(self, block: bytes, given: GivenContent | None = None) -> None:
        """Add the whole records of a block that was read at `read_from`. The file may begin with `given` content."""
        start = self.read_from
        if given and self.format != "trainer" and self.offset < given.size_bytes <= start + len(block):
            earlier = block[: given.size_bytes - start]
            if zlib.crc32(earlier[-GIVEN_END_BYTES:]) == given.end_checksum:
                self.add_block(earlier)
                self.table.is_of_earlier_run = True
                block, start = block[self.read_from - start :], self.read_from
        new_bytes = block[self.offset - start :]
        if self.format == "events":
            length = self._add_events(new_bytes)
        elif self.format == "trainer":
            length = self._add_history(new_bytes)
        else:
            # A power cut can leave zeros in a file, which say nothing about its encoding.
            if not self.offset and any(new_bytes[:4]):
                encoding = detect_encoding(new_bytes).upper()
                self.wide_encoding = "" if encoding.startswith("UTF-8") else encoding
            length = len(new_bytes) if self.wide_encoding else self._add_whole_lines(new_bytes)
        self.offset += length
        overlap = block[self.read_from - start : self.offset - start]
        self.overlap_checksum = zlib.crc32(overlap) if self.offset <= start + len(block) else None
        self.table.compact()

    def _add_events(self, new_bytes: bytes) -> int:
        events = parse_events(new_bytes, is_inside_record=self.is_inside_line)
        for tag, (steps, values) in events.scalars.items():
            self.table.add_scalars(tag, steps, values)
        self.is_inside_line = events.is_inside_record
        self.unreadable_lines += events.damaged_records
        self.has_other_values |= events.has_other_values
        return events.length

    def _add_history(self, new_bytes: bytes) -> int:
        records, length = self.history.parse_block(new_bytes)
        for record in records:
            self.table.add_record(record)
        return length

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
        if not self.last_line or not (self.format == "jsonl" or has_finished):
            return self
        extended = copy.deepcopy(self)
        extended.add_line(self.last_line)
        extended.last_line = ""
        return self if extended.unreadable_lines > self.unreadable_lines else extended

    def add_line(self, line: str) -> None:
        """Add the records of a line, or count it as unreadable."""
        if not line or line.isspace():
            return
        if len(line) > LINE_MAX_BYTES:
            self.unreadable_lines += 1
            return
        try:
            is_json = self.format == "jsonl"
            for record in parse_json_line(line.strip()) if is_json else self.csv.parse_line(line):
                self.table.add_record(record)
        except UnreadableLineError:
            self.unreadable_lines += 1


def _decode_line(line: bytes) -> str:
    """Return a line without byte order marks and zeros. Invalid bytes are escaped, so that names stay distinct."""
    return line.replace(codecs.BOM_UTF8, b"").replace(b"\0", b"").decode(errors="backslashreplace")
