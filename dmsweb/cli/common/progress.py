"""How far a transfer is: on one line of a terminal that changes, elsewhere as a message every ten seconds."""

import sys
import threading
import time
from types import TracebackType
from typing import Self

from dmsweb.cli.common.output import Output, replace_control_characters

MIB = 1 << 20
LOG_EVERY_S, SHOW_EVERY_S = 10.0, 0.2
ERASE = "\r\x1b[K"


class TransferProgress:
    """Counts bytes, also from several threads. `total` is 0 if nobody knows it."""

    def __init__(self, output: Output, label: str, total: int = 0) -> None:
        self.done = 0
        self._output = output
        self._label = label
        self._total = total
        self._lock = threading.Lock()
        self._is_terminal = sys.stderr.isatty()
        self._next_report_at = time.monotonic() + (SHOW_EVERY_S if self._is_terminal else LOG_EVERY_S)

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if self._is_terminal:
            sys.stderr.write(ERASE)
            sys.stderr.flush()

    def add(self, size: int) -> None:
        """Count bytes that have arrived."""
        with self._lock:
            self.done += size
            now = time.monotonic()
            if now < self._next_report_at:
                return
            self._next_report_at = now + (SHOW_EVERY_S if self._is_terminal else LOG_EVERY_S)
            of = f" of {self._total / MIB:.1f}" if self._total else ""
            text = f"{self._label}: {self.done / MIB:.1f}{of} MiB"
            if self._is_terminal:
                sys.stderr.write(f"{ERASE}{replace_control_characters(text)}")
                sys.stderr.flush()
            else:
                self._output.log(text)
