"""Tells a person at a terminal where `run` runs, and what happens until its command starts."""

import os
import sys
import threading
import time
from contextlib import suppress

from dmsweb.cli.common.listing import WIDTH
from dmsweb.cli.common.output import ERASE, Output, replace_control_characters
from dmsweb.client import answers
from dmsweb.client.instances import format_machine_name

QUICK_START_S, LOG_EVERY_S = 3.0, 15.0


class StartProgress:
    """Prints the machine, and below it one line that changes. Call `show` only if standard error is a terminal."""

    def __init__(self, output: Output) -> None:
        self._output = output
        self._machine = ""
        self._line = ""
        self._has_output = self._is_line_open = False
        self._next_log_at = time.monotonic() + QUICK_START_S
        self._lock = threading.RLock()

    def show(self, reason: str, allocation: answers.Allocation | None) -> None:
        """Show the step, or the `reason` to wait. Once the command has started, the line is left to its output."""
        if allocation is None:
            self._draw(reason or "looking for a machine")
            return
        self._show_machine(allocation)
        self._draw((allocation["progress"] or "starting") if allocation["status"] == "pending" else "")

    def log_start(self, allocation: answers.Allocation) -> None:
        """Without a terminal: name the machine, and now and then the step of a start that takes long."""
        self._show_machine(allocation)
        if (
            allocation["status"] == "pending"
            and allocation["progress"]
            and time.monotonic() > self._next_log_at
        ):
            self._next_log_at = time.monotonic() + LOG_EVERY_S
            self.log(allocation["progress"])

    def _show_machine(self, allocation: answers.Allocation) -> None:
        """Name the machine, unless it is the same as before."""
        if (machine := format_machine_name(allocation)) != self._machine:
            self._machine = machine
            self.log(f"running on {machine}")

    def clear(self) -> None:
        """Erase the changing line, so that something else can be printed."""
        self._draw("")

    def log(self, text: str) -> None:
        """Print a message on a line of its own. Any thread may do that, and a closed terminal is no error."""
        with self._lock, suppress(OSError):
            self.clear()
            self._output.log(f"\n{text}" if self._is_line_open else text)
            self._is_line_open = False

    def yield_to_output(self, *, ends_line: bool = True) -> None:
        """Erase the changing line for good, before the command's output is printed."""
        with self._lock:
            self.clear()
            self._has_output, self._is_line_open = True, not ends_line

    def _draw(self, line: str) -> None:
        with self._lock:
            if line != self._line and not self._has_output:
                self._line = line
                self._write_line(line)

    def _write_line(self, line: str) -> None:
        try:
            # A line that wraps could not be erased.
            width = (os.get_terminal_size(sys.stderr.fileno()).columns or WIDTH) - 1
            sys.stderr.write(ERASE + replace_control_characters(" ".join(line.split()))[:width])
            sys.stderr.flush()
        except OSError:  # the terminal has closed, and the run must still be shut down
            return
