"""The one rule for all that reaches a terminal: colours and the redraws of progress bars pass, and nothing else.

Logs, names and messages come from a site. Other sequences could write the clipboard, or make the terminal type.
Only an interactive session and `logs --raw` write past the filter. Files and pipes have none.
"""

import codecs
import io
import re
import sys
import threading
from collections.abc import Buffer
from typing import BinaryIO, Final, TextIO

_CSI_START: Final = r"\[[0-?]{0,64}[ -/]{0,4}"
_STRING: Final = r"[\]PX^_][^\x00-\x1f]{0,4096}"
_ESCAPE_START: Final = r"[ -/]{0,4}"
# The group has colours, relative moves of the cursor, its visibility, and the erasure of a line. Of the control
# characters, backspace, tab and both line ends remain.
_SEQUENCE: Final = re.compile(
    r"(\x1b\[(?:[0-9;:]{0,64}m|[0-9]{0,3}[A-GK]|\?25[hl]))"
    rf"|\x1b(?:{_CSI_START}[@-~]|{_STRING}|{_ESCAPE_START}[0-~]?)"
    r"|[\x00-\x07\x0b\x0c\x0e-\x1f\x7f-\x9f]"
)
_UNFINISHED: Final = re.compile(rf"\x1b(?:{_CSI_START}|{_STRING}|{_ESCAPE_START})")


class TerminalFilter:
    """Filters one stream. A character or a sequence that a chunk cuts off is held back until the next one."""

    def __init__(self, encoding: str = "utf-8") -> None:
        self._encoding = encoding
        # A byte that is no character could be a control to the terminal.
        self._decoder = codecs.getincrementaldecoder(encoding)("replace")
        self._held = ""

    def filter_chunk(self, chunk: Buffer) -> bytes:
        """Return the part of the stream that may be shown now."""
        text, self._held = self._held + self._decoder.decode(chunk), ""
        if (start := text.rfind("\x1b")) >= 0 and _UNFINISHED.fullmatch(text, start):
            text, self._held = text[:start], text[start:]
        return _SEQUENCE.sub(r"\1", text).encode(self._encoding, "replace")


class _FilteredTerminal(io.BufferedIOBase):
    def __init__(self, stream: TextIO) -> None:
        self.unfiltered = stream
        self._filter = TerminalFilter(stream.encoding)
        self._lock = threading.RLock()  # threads print, and so do signal handlers

    def writable(self) -> bool:
        return True

    def isatty(self) -> bool:
        return self.unfiltered.isatty()

    def fileno(self) -> int:
        return self.unfiltered.fileno()

    def write(self, data: Buffer) -> int:
        with self._lock:
            text = self._filter.filter_chunk(data)
        self.unfiltered.buffer.write(text)
        return memoryview(data).nbytes

    def flush(self) -> None:
        self.unfiltered.buffer.flush()


def install_terminal_filters() -> None:
    """Put the filter before standard output and standard error, where they are terminals."""
    for name in ("stdout", "stderr"):
        if (stream := getattr(sys, name)) and stream.isatty():
            terminal = _FilteredTerminal(stream)
            filtered = io.TextIOWrapper(terminal, stream.encoding, stream.errors, line_buffering=True)  # type: ignore[type-var]
            setattr(sys, name, filtered)


def get_unfiltered_stdout() -> BinaryIO:
    """Return standard output for the command's own sequences, and for those that the person has asked for."""
    buffer = sys.stdout.buffer
    return buffer.unfiltered.buffer if isinstance(buffer, _FilteredTerminal) else buffer
