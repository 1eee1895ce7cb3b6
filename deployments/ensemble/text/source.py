"""Read the text of an ensemble from bytes: within the size limit, in the encoding that it marks, else as UTF-8.

Texts that people copied from a web page or a chat have characters that only look like those of YAML. They are refused
with their place where they would change the meaning.
"""

import os
import re
import stat
from pathlib import Path
from typing import BinaryIO

from capabilities.rules.text import UndecodableTextError, decode_text_file
from deployments.ensemble.problems import ProblemReport, SourcePosition

SPLIT_HINT = "use templates or anchors for what repeats, or split the ensemble"
# YAML allows only printable characters, tabs and line breaks; this matches all others.
_CONTROL = re.compile("[^\t\n\r\x20-\x7e\x85\xa0-\ud7ff\ue000-\ufffd\U00010000-\U0010ffff]")


def report_too_large(report: ProblemReport, max_bytes: int, hint: str = SPLIT_HINT) -> None:
    """Report that the document exceeds `max_bytes`."""
    report.error(
        "",
        SourcePosition(1, 1),
        f"the document is larger than {max_bytes >> 10} KiB",
        hint,
    )


def read_source_file(path: Path, report: ProblemReport, *, max_bytes: int) -> bytes | None:
    """Return the file's bytes; a file larger than `max_bytes` is refused unread. Raises OSError."""
    with path.open("rb") as file:
        file_stat = os.fstat(file.fileno())
        if stat.S_ISREG(file_stat.st_mode) and file_stat.st_size > max_bytes:
            report_too_large(report, max_bytes)
            return None
        return read_stream(file, report, max_bytes=max_bytes)


def read_stream(stream: BinaryIO, report: ProblemReport, *, max_bytes: int) -> bytes | None:
    """Return the bytes of `stream`, or None if there are more than `max_bytes`; it reads only one byte more."""
    data = stream.read(max_bytes + 1)
    if len(data) > max_bytes:
        report_too_large(report, max_bytes)
        return None
    return data


def decode_source(
    source: str | bytes, report: ProblemReport, *, max_bytes: int, too_large_hint: str = SPLIT_HINT
) -> str | None:
    """Return the text of `source` without a byte order mark; report an error and return None if it is no text."""
    if len(source) > max_bytes:
        report_too_large(report, max_bytes, too_large_hint)
        return None
    text = _decode_bytes(source, report) if isinstance(source, bytes) else source
    if text is None:
        return None
    text = text.removeprefix("\ufeff")
    if (bad := _CONTROL.search(text)) is not None:
        line = text.count("\n", 0, bad.start()) + 1
        mark = SourcePosition(line, bad.start() - text.rfind("\n", 0, bad.start()))
        # `>>` in PowerShell appends UTF-16, which has null bytes, even to a file in UTF-8.
        hint = UndecodableTextError.hint if bad[0] == "\0" else "remove it, or escape it in quotes"
        report.error("", mark, f"the character U+{ord(bad[0]):04X} is not allowed", hint)
        return None
    if len(text) * 4 > max_bytes and len(text.encode("utf-8")) > max_bytes:
        report_too_large(report, max_bytes, too_large_hint)
        return None
    return text


def _decode_bytes(source: bytes, report: ProblemReport) -> str | None:
    try:
        return decode_text_file(source, keeps_line_ends=True)
    except UndecodableTextError as error:
        report.error("", SourcePosition(error.line, error.column), str(error), error.hint)
        return None
