"""Turns the bytes of a text file into text.

A code page such as Windows-1252 is never guessed: in a short file, a guess often changes a letter, perhaps of a
password. The installer of a job imports this module, so it needs only the standard library of Python 3.8.
"""

from __future__ import annotations

import io
import json


class UndecodableTextError(ValueError):
    """A file is not valid in its encoding. `line` and `column` count from 1."""

    hint = "save the file as UTF-8"

    def __init__(self, error: UnicodeDecodeError) -> None:
        super().__init__(f"byte 0x{error.object[error.start]:02x} is not {error.encoding.upper()}")
        before = error.object[: error.start].decode(error.encoding)
        self.line = before.count("\n") + 1
        self.column = len(before) - before.rfind("\n")


def detect_encoding(data: bytes) -> str:
    """Return UTF-16 or UTF-32 if a byte order mark or the null bytes of the first letter show it, else UTF-8."""
    # The function is undocumented, but does not guess. charset-normalizer misreads short files, even valid UTF-8.
    return json.detect_encoding(data)


def decode_text_file(data: bytes, *, errors: str = "strict", keeps_line_ends: bool = False) -> str:
    """Return the text without its byte order mark, and with a line feed for each line end.

    Raises UndecodableTextError, unless `errors` names another of Python's error handlers.
    """
    newline = "" if keeps_line_ends else None
    try:
        return io.StringIO(data.decode(detect_encoding(data), errors), newline).read()
    except UnicodeDecodeError as error:
        raise UndecodableTextError(error) from None
