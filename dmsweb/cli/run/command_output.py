"""Passes the output of the command of `run` on to our own standard output and standard error."""

import base64
import errno
import os
import sys
from collections import defaultdict

from capabilities.rules.legacy_text import is_gap_notice
from deployments.formats.input_report import InputReportFilter
from dmsweb.cli.run.start_progress import StartProgress
from dmsweb.client.attempt_log import AttemptLog, format_notice
lazy from workers.executors.rotating_log import thin_redraws

STREAMS = ("stdout", "stderr")
TAIL_BYTES = 2_048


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
        self._progress.yield_to_output(ends_line=text.endswith(b"\n") or not target.isatty())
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
