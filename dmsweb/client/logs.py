"""Reads the log of an instance in whole lines, and goes on where a reading has ended."""

from __future__ import annotations

import math
import re
import time
from collections.abc import Iterable, Iterator, Mapping
from http import HTTPStatus

from capabilities.rules.refusal import Refusal
from deployments.access.logs.frames import NOTICE, TEXT, Frame
from deployments.rules.states import RUNNING, TERMINAL
from dmsweb.client import answers
from dmsweb.client.instances import (
    UNENDED,
    choose_instance,
    fetch_instances,
)
from dmsweb.client.retry import is_transient
from dmsweb.client.session import SiteSession
from dmsweb.client.transport import Transport
from dmsweb.client.waiting import sleep_before_next_poll, watch_site

STAMP = re.compile(rb"(\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{6}Z) ")
LINE_MAX_BYTES = 1 << 20
# The log of ended work may be out of reach for good, as when its machine is lost.
FINAL_READ_TRIES = 3


def build_log_path(row: answers.Allocation) -> str:
    """Return the address of an instance's log. Earlier releases have no instances."""
    return f"/allocations/{row.get('instance') or row['id']}/logs/"


def strip_timestamp(line: bytes) -> bytes:
    """Return a line without the time before it."""
    return line[match.end() :] if (match := STAMP.match(line)) else line


def iter_whole_lines(frames: Iterable[Frame]) -> Iterator[Frame]:
    """Yield the notices, and the text in whole lines. An endless line is broken."""
    rest = b""
    for kind, chunk in frames:
        if kind == NOTICE:
            yield kind, chunk
            continue
        whole, newline, rest = (rest + chunk).rpartition(b"\n")
        if newline:
            yield kind, whole + newline
        if len(rest) > LINE_MAX_BYTES:
            yield kind, rest + b"\n"
            rest = b""
    if rest:
        yield TEXT, rest + b"\n"


def read_log_lines(
    session: SiteSession, deployment_id: str, service: str, query: Mapping[str, object]
) -> Iterator[str]:
    """Yield the lines that a service has written so far."""
    deployment_id = session.deployment(deployment_id)["id"]  # a deleted one is an error, not an empty log
    if instance := choose_instance(fetch_instances(session, deployment_id), service):
        yield from LogLineReader(session, build_log_path(instance), query).read_new_lines()


def follow_log_lines(
    session: SiteSession, deployment_id: str, service: str, query: Mapping[str, object]
) -> Iterator[str]:
    """Yield the lines of a service until it has ended, also those of the instances that replace it.

    It reads in the caller's thread, so a caller that stops iterating leaves no connection behind.
    """

    def fetch() -> tuple[answers.Allocation | None, bool]:
        status = session.deployment(deployment_id)["status"]
        rows = fetch_instances(session, deployment_id)
        row = choose_instance(rows, service)
        if row is not None and len(rows) > 1 and status == RUNNING:
            return row, row["status"] not in UNENDED and not row.get("restart_why")
        return row, status in TERMINAL

    def wait_for_log() -> tuple[answers.Allocation | None, bool]:
        for row, has_ended in watch_site(session, f"deployment.{deployment_id}", fetch):
            if row is not None and (row["status"] != "pending" or row["started_at"]):
                return row, has_ended
            if has_ended:
                break
        return None, True

    reader: LogLineReader | None = None
    tries_left, started_at = FINAL_READ_TRIES, time.monotonic()
    while True:
        instance, has_ended = wait_for_log()
        if instance is None:
            return
        path = build_log_path(instance)
        if reader is None:
            reader = LogLineReader(session, path, query)
        elif reader.path != path:
            # Without the attempt, the log may begin with that of the instance before.
            reader = LogLineReader(session, path, {"stream": query["stream"]}, pins_attempt=True)
        try:
            yield from reader.read_new_lines(follow=not has_ended, attempt=instance["attempt"])
        except Refusal as refusal:
            tries_left -= has_ended
            is_busy = refusal.status == HTTPStatus.TOO_MANY_REQUESTS
            if not tries_left or not (is_busy or is_transient(refusal, while_waiting=True)):
                raise
        else:
            # A stream also ends when the site stops, so only a reading that began after the end is complete.
            if has_ended:
                return
        sleep_before_next_poll(started_at)


class LogPosition:
    """How far a log has been read. It uses the times of the lines, so that repeated readings yield each only once."""

    def __init__(self) -> None:
        self._last_time = b""
        # Lines that were written together share a time, and a connection may break between them.
        self._lines_at_last_time: float = 0

    def read_new_frames(
        self, site: SiteSession | Transport, path: str, query: Mapping[str, object]
    ) -> Iterator[Frame]:
        """Yield the notices, and the new lines whole and with their times. Raises Refusal if the log breaks off."""
        params = {**query, "timestamps": True}
        resume_time, lines_to_skip = self._last_time, self._lines_at_last_time
        if resume_time:
            params.pop("tail", None)
            params["since"] = resume_time.decode()
        written_at = b""
        for kind, text in iter_whole_lines(site.log(path, **params)):
            if kind == NOTICE:
                yield kind, text
                continue
            new_lines = []
            for line in text.removesuffix(b"\n").split(b"\n"):
                if match := STAMP.match(line):
                    written_at = match[1]
                if written_at == resume_time and lines_to_skip:
                    lines_to_skip -= 1
                elif written_at >= resume_time:
                    self._count_line(written_at)
                    new_lines.append(line + b"\n")
            if new_lines:
                yield kind, b"".join(new_lines)
        if "tail" in params and self._last_time:
            self._lines_at_last_time = math.inf  # also those that `tail` has left out

    def _count_line(self, written_at: bytes) -> None:
        if written_at > self._last_time:
            self._last_time, self._lines_at_last_time = written_at, 0
        self._lines_at_last_time += written_at == self._last_time


class LogLineReader:
    """Reads one log repeatedly as plain lines. Each notice goes to the session's output once."""

    def __init__(
        self, session: SiteSession, path: str, query: Mapping[str, object], *, pins_attempt: bool = False
    ) -> None:
        self.path = path
        self._session = session
        self._query = query
        self._pins_attempt = pins_attempt
        self._notices: set[bytes] = set()
        self._position = LogPosition()

    def read_new_lines(self, *, follow: bool = False, attempt: int = 0) -> Iterator[str]:
        """Yield the lines that earlier readings have not brought. Raises Refusal if this one breaks off."""
        params = {**self._query, "follow": follow}
        if self._pins_attempt:
            params["attempt"] = attempt
        for kind, text in self._position.read_new_frames(self._session, self.path, params):
            if kind != NOTICE:
                for line in text.removesuffix(b"\n").split(b"\n"):
                    yield strip_timestamp(line).removesuffix(b"\r").decode(errors="replace")
            elif text not in self._notices:
                self._notices.add(text)
                self._session.output.log(text.decode(errors="replace").strip(". \n"))
