"""The logs of several instances as one, with a name before each line. Following goes on over restarts and updates."""

from __future__ import annotations

import heapq
import queue
import sys
import tempfile
import threading
import time
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack, closing
from dataclasses import dataclass, field
from typing import Any

from capabilities.rules.legacy_text import is_lost_lines_notice
from capabilities.rules.refusal import Refusal
from deployments.access.logs.frames import NOTICE, TEXT, Frame
from dmsweb.cli.common.output import LogSanitizer
from dmsweb.cli.common.session import Session
from dmsweb.client import answers
from dmsweb.client.instances import UNENDED, fetch_instances, format_full_name, matches_instance_name
from dmsweb.client.live_updates import LiveSubscription
from dmsweb.client.logs import STAMP, LogPosition, build_log_path, iter_whole_lines, strip_timestamp
from dmsweb.client.transport import Transport

IN_MEMORY_BYTES = 1 << 20
# A slow reader of the output holds the readers of the logs back.
WAITING_MAX = 64
POLL_S = 1.0
# While a deployment has one of these, further instances may come.
CHANGING = frozenset({"Preparing", "Committing", "Provisioning", "Updating"})


@dataclass(slots=True)
class LogPrinter:
    """Prints logs. `timestamps`: the lines keep their times. `width` is that of the longest name so far."""

    session: Session
    raw: bool
    timestamps: bool
    prefix: bool = True
    width: int = 0
    _safe: dict[str, LogSanitizer] = field(default_factory=dict)

    def print_chunk(self, row: answers.Allocation, kind: bytes, chunk: bytes) -> None:
        """Print a part of a log as it is."""
        name = format_full_name(row)
        if kind == NOTICE and (self.session.json or not is_lost_lines_notice(chunk)):
            self.session.print_log_notice(name, chunk)
        elif sys.stdout.isatty() and not self.raw and not self.session.json:
            self.session.print_log_chunk(name, self._safe.setdefault(name, LogSanitizer()).text(chunk))
        else:
            self.session.print_log_chunk(name, chunk)

    def print_lines(self, row: answers.Allocation, kind: bytes, text: bytes) -> None:
        """Print whole lines, which have their times, under the name of their allocation."""
        self.width = max(self.width, len(row["name"]))
        head = f"{row['name']:{self.width}} | ".encode() if self.prefix and not self.session.json else b""
        if kind == NOTICE and not self.session.json:
            self.session.print_log_notice(format_full_name(row), head + text)
            return
        lines = text.removesuffix(b"\n").split(b"\n")
        if not self.timestamps:
            lines = [strip_timestamp(line) for line in lines]
        self.print_chunk(row, kind, b"".join(head + line + b"\n" for line in lines))


def print_merged_logs(
    printer: LogPrinter, rows: Sequence[answers.Allocation], params: Mapping[str, Any]
) -> bool:
    """Print the logs in the order of their times. Return False if one of them could not be read."""
    printer.width = max(len(row["name"]) for row in rows)
    whole = True
    with ExitStack() as stack:
        # One after the other, because a site allows a person only so many downloads at once.
        files = [stack.enter_context(tempfile.SpooledTemporaryFile(IN_MEMORY_BYTES)) for _ in rows]
        for row, file in zip(rows, files, strict=True):
            try:
                for kind, text in iter_whole_lines(
                    printer.session.log(build_log_path(row), **{**params, "timestamps": "1"})
                ):
                    if kind == NOTICE:
                        printer.print_lines(row, kind, text)
                    else:
                        file.write(text)
            except Refusal as refusal:
                if refusal.status in (400, 401, 403):
                    raise
                printer.print_lines(row, NOTICE, f"... {refusal.detail}\n".encode())
                whole = whole and refusal.status == 404  # it has no such attempt
            file.seek(0)
        timed = (_attach_timestamps(file, number) for number, file in enumerate(files))
        for _, number, line in heapq.merge(*timed):
            printer.print_lines(rows[number], TEXT, line)
    return whole


def _attach_timestamps(lines: Iterable[bytes], number: int) -> Iterator[tuple[bytes, int, bytes]]:
    at = b""
    for line in lines:
        at = match[1] if (match := STAMP.match(line)) else at
        yield at, number, line


@dataclass(slots=True)
class InstanceLogState:
    """How far the log of one instance is printed. `row` is the instance as it was when its last reading began."""

    row: answers.Allocation
    params: Mapping[str, Any]
    plain: bool
    open: bool = False
    trouble: str = ""
    position: LogPosition = field(default_factory=LogPosition)


class MergedLogFollower:
    """Follows the services `names` of a deployment, or all, until they have ended and nothing takes their place.

    The log of a single allocation passes byte by byte and without a name, one instance after the other.
    """

    def __init__(
        self, printer: LogPrinter, deployment_id: str, names: Sequence[str], params: Mapping[str, Any]
    ) -> None:
        self._printer = printer
        self._session = printer.session
        self._id = deployment_id
        self._names = names
        self._params = {**params, "follow": "1"}
        self._single = ""
        self._readings: dict[str, InstanceLogState] = {}
        self._past: set[str] = set()
        self._frames: queue.Queue[tuple[InstanceLogState, Frame | Refusal | None]] = queue.Queue(WAITING_MAX)

    def follow_until_ended(self) -> None:
        """Print what comes. Raises Refusal if the deployment, or the log of a single allocation, cannot be read."""
        rows = self._fetch_instances()
        self._past = {build_log_path(row) for row in rows if not row.get("current", True) and _has_ended(row)}
        names = {row["name"] for row in rows if build_log_path(row) not in self._past}
        self._printer.width = max(map(len, names), default=0)
        self._single = names.pop() if len(names) == 1 else ""
        self._start_readers(rows, self._params)
        # A log that begins later is shown from its first line.
        later = {name: value for name, value in self._params.items() if name != "tail"}
        with closing(LiveSubscription(self._session, f"deployment.{self._id}")) as subscription:
            while True:
                self._print_until_change(subscription)
                changing = not self._is_reading() and self._session.deployment(self._id)["status"] in CHANGING
                rows = self._fetch_instances()
                self._start_readers(rows, later)
                if not (changing or self._is_reading()) and all(map(_has_ended, rows)):
                    return

    def _print_until_change(self, subscription: LiveSubscription) -> None:
        """Print what the readers bring, until one of them has ended or the deployment may have changed."""
        open_readings = [reading for reading in self._readings.values() if reading.open]
        while True:
            self._print_for(POLL_S)
            if not all(reading.open for reading in open_readings) or subscription.wait_for_change(0):
                return

    def _fetch_instances(self) -> list[answers.Allocation]:
        rows = fetch_instances(self._session, self._id, replaced=True)
        rows = [row for row in rows if row.get("current", True) or not row.get("spare")]
        rows.sort(key=lambda row: row["created_at"])
        return [
            row
            for row in rows
            if not self._names or any(matches_instance_name(row, name) for name in self._names)
        ]

    def _is_reading(self, *, plain: bool = False) -> bool:
        return any(reading.open and (reading.plain or not plain) for reading in self._readings.values())

    def _start_readers(self, rows: Sequence[answers.Allocation], params: Mapping[str, Any]) -> None:
        """Begin to read the new instances, those that were started again, and those whose reading broke off."""
        for row in rows:
            key, plain = build_log_path(row), row["name"] == self._single
            begun = row.get("current", True) or row["started_at"]
            if key in self._past or not begun or (plain and self._is_reading(plain=True)):
                continue
            reading = self._readings.get(key)
            if reading is None:
                reading = self._readings[key] = InstanceLogState(row, params, plain)
            elif reading.open or not _has_more(reading, row):
                continue
            elif plain:
                reading.params = {**params, "attempt": row["attempt"]}
            reading.row, reading.open = row, True
            threading.Thread(target=self._read, args=(reading,), name="log", daemon=True).start()

    def _read(self, reading: InstanceLogState) -> None:
        end: Refusal | None = None
        path = build_log_path(reading.row)
        try:
            client = Transport.connect(self._session.home, self._session.url, self._session.token)
            with client.http:
                if reading.plain:
                    frames = client.log(path, **reading.params)
                else:
                    frames = reading.position.read_new_frames(client, path, reading.params)
                for frame in frames:
                    self._frames.put((reading, frame))
        except Refusal as refusal:
            end = refusal
        finally:
            self._frames.put((reading, end))

    def _print_for(self, seconds: float) -> None:
        """Print what the readers bring, until the time is over or the last of them has come to its end."""
        until = time.monotonic() + seconds
        while (left := until - time.monotonic()) > 0:
            if self._session.interrupted:
                raise KeyboardInterrupt
            try:
                reading, received = self._frames.get(timeout=left)
            except queue.Empty:
                return
            if isinstance(received, tuple):
                (self._printer.print_chunk if reading.plain else self._printer.print_lines)(
                    reading.row, *received
                )
                continue
            if received is not None and (reading.plain or received.status in (400, 401, 403)):
                raise received
            if received is not None and received.detail != reading.trouble:
                self._printer.print_lines(reading.row, NOTICE, f"... {received.detail}\n".encode())
            reading.open, reading.trouble = False, received.detail if received else ""
            if received is None and not self._is_reading():
                return


def _has_ended(row: answers.Allocation) -> bool:
    return row["status"] not in UNENDED


def _has_more(reading: InstanceLogState, row: answers.Allocation) -> bool:
    """Return whether an instance whose reading is over may have written more."""
    if reading.plain:  # without times, a second reading of the same attempt would repeat it
        return not _has_ended(row) and row["attempt"] > reading.row["attempt"]
    return not _has_ended(row) or row["attempt"] > reading.row["attempt"]
