"""Prints the job of `run`: the progress of the start, the command's output, and the outcome."""

import base64
import errno
import os
import sys
import threading
import time
from collections import defaultdict
from contextlib import suppress
from typing import BinaryIO

from capabilities.rules.legacy_text import is_gap_notice
from capabilities.rules.product import DMS
from deployments.formats.input_report import InputReportFilter
from deployments.rules.failures import Cause, may_fail_for_rights
from deployments.rules.outcomes import Outcome
from deployments.rules.states import COMPLETED
from dmsweb.cli.common.output import (
    ERASE,
    EXIT_DMS_ERROR,
    WIDTH,
    Output,
    format_reason_line,
    replace_control_characters,
)
from dmsweb.cli.common.session import Session
from dmsweb.cli.deployments.show import print_placement_warnings
from dmsweb.cli.images.local_image import explain_local_image
from dmsweb.client import answers
from dmsweb.client.attempt_log import AttemptLog, format_notice
from dmsweb.client.follower import DeploymentSummary
from dmsweb.client.instances import format_machine_name
from dmsweb.client.session import suppress_missing_or_forbidden
lazy from workers.executors.rotating_log import thin_redraws

STREAMS = ("stdout", "stderr")
TAIL_BYTES = 2_048

QUICK_START_S, LOG_EVERY_S = 3.0, 15.0

BY_SIGNAL = 128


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


def _is_mixed_with_messages(stream: BinaryIO) -> bool:
    """Say whether a stream ends where our messages do: on the terminal, or in one file, as after `2>&1`."""
    with suppress(OSError):
        return stream.isatty() or os.path.sameopenfile(stream.fileno(), sys.stderr.fileno())
    return False


class CommandOutput:
    """Prints the two streams, or with `collects` keeps them for a JSON document.

    `missing` says which parts of the output could not be read or written. With `is_exact`, standard output goes to
    a file or a pipe that needs every byte.
    """

    def __init__(self, progress: StartProgress, *, collects: bool, is_exact: bool) -> None:
        self.missing: list[str] = []
        self.input_report = InputReportFilter()
        self._progress = progress
        self._collects = collects
        self._is_exact = is_exact
        self._chunks: defaultdict[str, list[bytes]] = defaultdict(list)
        self._tails = dict.fromkeys(STREAMS, b"")
        self._notices: set[str] = set()

    @property
    def tail(self) -> str:
        """The end of both streams, where a program says why it has failed."""
        return b"\n".join(self._tails.values()).decode(errors="replace")

    def write_text(self, stream: str, text: bytes) -> None:
        """Pass text on. If nobody reads it any more, drop it: the job and its results do not depend on that."""
        self._write(stream, self.input_report.remove_report(text) if stream == "stderr" else text)

    def flush(self) -> None:
        """Pass on the end of standard error that has only looked like the beginning of a report."""
        self._write("stderr", self.input_report.flush())

    def _write(self, stream: str, text: bytes) -> None:
        if not text:
            return
        self._tails[stream] = (self._tails[stream] + text[-TAIL_BYTES:])[-TAIL_BYTES:]
        if self._collects:
            self._chunks[stream].append(text)
            return
        target = (sys.stdout if stream == "stdout" else sys.stderr).buffer
        self._progress.yield_to_output(ends_line=text.endswith(b"\n") or not _is_mixed_with_messages(target))
        try:
            target.write(text)
            target.flush()
        except OSError as error:
            discard_writes(target.fileno())
            if error.errno not in (errno.EPIPE, errno.EIO):
                self.missing.append(f"{stream}: {error.strerror}")

    def report_notice(self, stream: str, notice: bytes) -> None:
        """Print a notice of the site. Both streams may bring the same one.

        A long log lacks its middle, which is no failure. It is one in exact output that is data, and no progress bar.
        """
        text, tail = format_notice(notice), self._tails[stream]
        if is_gap_notice(notice) and self._is_exact and stream == "stdout" and thin_redraws(tail) == tail:
            self._add_missing(text)
        else:
            self._print_once(text)

    def report_loss(self, log: AttemptLog) -> None:
        """Note that the end of a log is out of reach. That of a replaced instance does not spoil the run."""
        if log.instance.get("current", True):
            self._add_missing(log.describe_loss())
        else:
            self._print_once(log.describe_loss())

    def build_fields(self) -> dict[str, str | list[str]]:
        """Return the fields of the JSON document. A stream that is not UTF-8 also comes in Base64."""
        written = {stream: b"".join(self._chunks[stream]) for stream in STREAMS}
        texts = {stream: data.decode(errors="replace") for stream, data in written.items()}
        fields: dict[str, str | list[str]] = {**texts, "log": "".join(texts.values())}
        for stream, data in written.items():
            if texts[stream].encode() != data:
                fields[f"{stream}_base64"] = base64.b64encode(data).decode()
        if self.missing:
            fields["missing"] = self.missing
        return fields

    def _add_missing(self, text: str) -> None:
        if text not in self.missing:
            self.missing.append(text)

    def _print_once(self, text: str) -> None:
        if text not in self._notices:
            self._notices.add(text)
            self._progress.log(text)


def discard_writes(descriptor: int) -> None:
    """Let a file descriptor lead nowhere, so that later writes and the flush at exit succeed."""
    with open(os.devnull, "wb") as nowhere:  # noqa: PTH123
        os.dup2(nowhere.fileno(), descriptor)


def was_stopped(deployment: DeploymentSummary) -> bool:
    """Return whether somebody has ended the job before it finished."""
    return deployment.get("outcome") in (Outcome.STOPPED, Outcome.CANCELLED, Outcome.UNCONFIRMED)


def derive_exit_code(deployment: DeploymentSummary, command_code: int | None) -> int:
    """Return the exit code of the command. An unfinished job is no success, even if it answers SIGTERM with 0."""
    if command_code:
        # An executor may report a signal as a negative number.
        return command_code if 0 < command_code <= 255 else BY_SIGNAL + abs(command_code) % BY_SIGNAL
    return 0 if deployment["status"] == COMPLETED and not was_stopped(deployment) else EXIT_DMS_ERROR


def explain_stop(session: Session, deployment_id: str) -> None:
    """Say that somebody else has stopped the job."""
    session.output.report_problem(
        f"the job was stopped before it finished; {DMS} start {deployment_id[:8]} continues it"
    )


def explain_failure(
    session: Session, deployment_id: str, instances: list[answers.Allocation], *, at_terminal: bool
) -> None:
    """Say why the job has failed and what would help, unless the command has simply returned an error."""
    document, output = session.deployment(deployment_id), session.output
    has_run = bool(instances) and instances[0]["exit_code"] is not None
    if remedy := explain_local_image(session, document, instances):
        output.report_problem(remedy)
    elif not has_run and not (instances and instances[0]["reason"] == Cause.INSTALL_FAILED):
        output.report_problem(document["reason"] or "failed")
        for line in dict.fromkeys(map(format_reason_line, document["reasons"])):
            output.log(f"  - {line}")
        if document["reasons"] and not instances and _could_start_pooling(session):
            output.log(
                f"To use a friend's machine, ask for the link of `{DMS} machines invite --pool`, "
                f"and run `{DMS} machines join LINK`."
            )
    elif instances[0]["reason"] != "exit_code":
        output.report_problem(document["reason"] or "failed")
        for hint in dict.fromkeys(filter(None, (reason.get("hint") for reason in document["reasons"]))):
            output.log(f"  hint: {hint}")
    elif instances[0].get("had_oom_kill"):
        hint = f"continue with more memory: {DMS} deployments resize {deployment_id[:8]} --ram SIZE"
        output.print_problem({"detail": instances[0]["detail"], "hint": hint})
    elif at_terminal:  # a script gets only the command's own output
        with_rights = may_fail_for_rights(Cause.EXIT_CODE, is_python_project=bool(instances[0].get("pins")))
        print_placement_warnings(session, document.get("warnings", []), with_rights=with_rights)


def _could_start_pooling(session: Session) -> bool:
    """Say whether the site knows no other one, and the caller is among those who look after that."""
    with suppress_missing_or_forbidden():
        return not session.call("/dms/node/peers/list", {"Limit": 1})["Peers"]
    return False
