"""Text as people's programs save it: with a byte order mark, as UTF-16, or with the line ends of another system."""

from __future__ import annotations

import re
from typing import Final

# Windows programs save text as UTF-16, and say so with a byte order mark.
_BYTE_ORDER_MARKS: Final = (
    (b"\xff\xfe\x00\x00", "utf-32"),
    (b"\x00\x00\xfe\xff", "utf-32"),
    (b"\xff\xfe", "utf-16"),
    (b"\xfe\xff", "utf-16"),
)
_LINE_END: Final = re.compile(r"\r\n?")


def detect_encoding(data: bytes) -> str:
    """Return the encoding that the bytes mark, else UTF-8."""
    return next((name for start, name in _BYTE_ORDER_MARKS if data.startswith(start)), "utf-8")


def decode_text_file(data: bytes) -> str:
    """Return the text of a file without its mark, and with a line feed for each line end. Raise UnicodeDecodeError."""
    return _LINE_END.sub("\n", data.decode(detect_encoding(data)).removeprefix("\ufeff"))
