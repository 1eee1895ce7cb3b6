"""Splits the blocks of a growing text file into lines, in the encodings that programs and editors write."""

from __future__ import annotations

import codecs
from typing import Final, Literal

Encoding = Literal["utf-8", "utf-16-le", "utf-16-be", "utf-32-le", "utf-32-be"]
# The mark of UTF-32 begins with that of UTF-16, so it comes first.
BYTE_ORDER_MARKS: Final[tuple[tuple[bytes, Encoding], ...]] = (
    (codecs.BOM_UTF32_LE, "utf-32-le"),
    (codecs.BOM_UTF32_BE, "utf-32-be"),
    (codecs.BOM_UTF16_LE, "utf-16-le"),
    (codecs.BOM_UTF16_BE, "utf-16-be"),
)


def detect_encoding(head: bytes) -> Encoding:
    """Return the encoding of a file from its first bytes."""
    for mark, encoding in BYTE_ORDER_MARKS:
        if head.startswith(mark):
            return encoding
    match [byte == 0 for byte in head[:4]]:
        case [False, True, False, True]:
            return "utf-16-le"
        case [True, False, True, False]:
            return "utf-16-be"
    return "utf-8"


def measure_whole_lines(block: bytes, encoding: Encoding) -> int:
    """Return how many bytes of a block belong to lines that have their line break."""
    return max(_find_last_break(block, character.encode(encoding)) for character in "\n\r")


def _find_last_break(block: bytes, line_break: bytes) -> int:
    width = len(line_break)
    position = block.rfind(line_break)
    # In a wide encoding, the same bytes may be the halves of two other characters.
    while position > 0 and position % width:
        position = block.rfind(line_break, 0, position + width - 1)
    return position + width if position >= 0 else 0


def decode_lines(block: bytes, encoding: Encoding) -> list[str]:
    """Return the lines of a block. A line that is not UTF-8 is read as Windows writes Western text."""
    if encoding != "utf-8":
        block = block.decode(encoding, "replace").encode()
    # A power cut can leave zeros in a file.
    block = block.replace(codecs.BOM_UTF8, b"").replace(b"\0", b"")
    return [_decode_line(line) for line in block.splitlines()]


def _decode_line(line: bytes) -> str:
    try:
        return line.decode()
    except UnicodeDecodeError:
        return line.decode("cp1252", "replace")
