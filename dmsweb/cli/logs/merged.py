"""The logs of several instances as one, with a name before each line."""

import heapq
import sys
import tempfile
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, field
from typing import Any

from capabilities.rules.legacy_text import is_lost_lines_notice
from capabilities.rules.refusal import Refusal
from deployments.logs.rules.frames import NOTICE, TEXT
from dmsweb.cli.common.output import LogSanitizer
from dmsweb.cli.common.session import Session
from dmsweb.client import answers
from dmsweb.client.instances import build_log_path, format_full_name
from dmsweb.client.log_position import STAMP
from dmsweb.client.logs import iter_whole_lines

IN_MEMORY_BYTES = 1 << 20


@dataclass(slots=True)
class LogPrinter:
    """Prints logs. `width` is that of the longest name so far."""

    session: Session
    raw: bool
    prefix: bool = True
    width: int = 0
    _safe: dict[str, LogSanitizer] = field(default_factory=dict)

    def print_chunk(self, row: answers.Allocation, kind: bytes, chunk: bytes) -> None:
        """Print a part of a log as it is."""
        name = format_full_name(row)
        if kind == NOTICE and (self.session.json or not is_lost_lines_notice(chunk)):
            self.session.print_log_notice(name, chunk)
        elif sys.stdout.isatty() and not self.raw and not self.session.json:
            self.session.print_log_chunk(name, self._safe.setdefault(name, LogSanitizer()).text(chunk))
        else:
            self.session.print_log_chunk(name, chunk)

    def print_lines(self, row: answers.Allocation, kind: bytes, text: bytes) -> None:
        """Print whole lines under the name of their allocation."""
        self.width = max(self.width, len(row["name"]))
        head = f"{row['name']:{self.width}} | ".encode() if self.prefix and not self.session.json else b""
        if kind == NOTICE and not self.session.json:
            self.session.print_log_notice(format_full_name(row), head + text)
            return
        lines = text.removesuffix(b"\n").split(b"\n")
        self.print_chunk(row, kind, b"".join(head + line + b"\n" for line in lines))


def print_merged_logs(
    printer: LogPrinter, rows: Sequence[answers.Allocation], params: Mapping[str, Any]
) -> bool:
    """Print the logs in the order of their times. Return False if one of them could not be read."""
    printer.width = max(len(row["name"]) for row in rows)
    whole = True
    with ExitStack() as stack:
        # One after the other, because a site allows a person only so many downloads at once.
        files = [stack.enter_context(tempfile.SpooledTemporaryFile(IN_MEMORY_BYTES)) for _ in rows]
        for row, file in zip(rows, files, strict=True):
            try:
                for kind, text in iter_whole_lines(
                    printer.session.log(build_log_path(row), **{**params, "timestamps": "1"})
                ):
                    if kind == NOTICE:
                        printer.print_lines(row, kind, text)
                    else:
                        file.write(text)
            except Refusal as refusal:
                if refusal.status in (400, 401, 403):
                    raise
                printer.print_lines(row, NOTICE, f"... {refusal.detail}\n".encode())
                whole = whole and refusal.status == 404  # it has no such attempt
            file.seek(0)
        timed = (_attach_timestamps(file, number) for number, file in enumerate(files))
        for _, number, line in heapq.merge(*timed):
            printer.print_lines(
                rows[number], TEXT, line if params.get("timestamps") else STAMP.sub(b"", line)
            )
    return whole


def _attach_timestamps(lines: Iterable[bytes], number: int) -> Iterator[tuple[bytes, int, bytes]]:
    at = b""
    for line in lines:
        at = match[1] if (match := STAMP.match(line)) else at
        yield at, number, line
