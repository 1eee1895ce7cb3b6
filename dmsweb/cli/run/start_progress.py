"""Tells a person at a terminal where `run` runs, and what happens until its command starts."""

from __future__ import annotations

import os
import sys

from dmsweb.cli.common.listing import WIDTH
from dmsweb.cli.common.output import Output, replace_control_characters
from dmsweb.cli.common.progress import ERASE
from dmsweb.cli.deployment.show import format_machine_name
from dmsweb.client import answers
from dmsweb.pages.wording.rules.terms import translate_to_ui_terms


class StartProgress:
    """Prints the machine, and below it one line that changes. Standard error must be a terminal."""

    def __init__(self, output: Output) -> None:
        self._output = output
        self._machine = ""
        self._line = ""

    def show(self, deployment: answers.DeploymentDetail, allocation: answers.Allocation | None) -> None:
        """Show the present step. Once the command has started, the line is left to its output."""
        if allocation is None:
            self._draw(translate_to_ui_terms(deployment["reason"]) or "looking for a machine")
            return
        if (machine := format_machine_name(allocation)) != self._machine:
            self.clear()
            self._machine = machine
            self._output.log(f"running on {machine}")
        self._draw((allocation["progress"] or "starting") if allocation["status"] == "pending" else "")

    def clear(self) -> None:
        """Erase the changing line, so that something else can be printed."""
        self._draw("")

    def _draw(self, line: str) -> None:
        if line == self._line:
            return
        self._line = line
        try:
            # A line that wraps could not be erased.
            width = (os.get_terminal_size(sys.stderr.fileno()).columns or WIDTH) - 1
            sys.stderr.write(ERASE + replace_control_characters(" ".join(line.split()))[:width])
            sys.stderr.flush()
        except OSError:  # the terminal has closed, and the run must still be shut down
            return
