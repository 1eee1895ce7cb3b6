"""Reads the log of an instance in whole lines, and goes on where a reading has ended."""

from __future__ import annotations

import math
import re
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
from dmsweb.client.session import SiteSession
from dmsweb.client.waiting import is_outage, watch_site

STAMP = re.compile(rb"(\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{6}Z) ")
LINE_MAX_BYTES = 1 << 20
# The log of ended work may be out of reach for good, as when its machine is lost.
FINAL_READ_TRIES = 3


def build_log_path(row: answers.Allocation) -> str:
    """Return the address of an instance's log. Earlier releases have no instances."""
    return f"/allocations/{row.get('instance') or row['id']}/logs/"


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

    reader: LogLineReader | None = None
    tries_left = FINAL_READ_TRIES
    for instance, has_ended in watch_site(session, fetch):
        if instance is None or (instance["status"] == "pending" and not instance["started_at"]):
            if has_ended:
                return
            continue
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
            if not tries_left or not (is_outage(refusal) or refusal.status == HTTPStatus.TOO_MANY_REQUESTS):
                raise
        else:
            # A stream also ends when the site stops, so only a reading that began after the end is complete.
            if has_ended:
                return


class LogLineReader:
    """Reads one log repeatedly, and uses the times of the lines to yield each only once."""

    def __init__(
        self, session: SiteSession, path: str, query: Mapping[str, object], *, pins_attempt: bool = False
    ) -> None:
        self.path = path
        self._session = session
        self._query = query
        self._pins_attempt = pins_attempt
        self._notices: set[bytes] = set()
        self._last_time = b""
        # Lines that were written together share a time, and a connection may break between them.
        self._lines_at_last_time: float = 0

    def read_new_lines(self, *, follow: bool = False, attempt: int = 0) -> Iterator[str]:
        """Yield the lines that earlier readings have not brought. Raises Refusal if this one breaks off."""
        params = {**self._query, "timestamps": True, "follow": follow}
        if self._pins_attempt:
            params["attempt"] = attempt
        resume_time, lines_to_skip = self._last_time, self._lines_at_last_time
        if resume_time:
            params.pop("tail", None)
            params["since"] = resume_time.decode()
        for written_at, line in self._read_timed_lines(params):
            if written_at < resume_time:
                continue
            if written_at == resume_time and lines_to_skip:
                lines_to_skip -= 1
                continue
            if written_at > self._last_time:
                self._last_time, self._lines_at_last_time = written_at, 0
            self._lines_at_last_time += written_at == self._last_time
            yield line.removesuffix(b"\r").decode(errors="replace")
        if "tail" in params and self._last_time:
            self._lines_at_last_time = math.inf  # also those that `tail` has left out

    def _read_timed_lines(self, params: Mapping[str, object]) -> Iterator[tuple[bytes, bytes]]:
        written_at = b""
        for kind, text in iter_whole_lines(self._session.log(self.path, **params)):
            if kind == NOTICE:
                if text not in self._notices:
                    self._notices.add(text)
                    self._session.output.log(text.decode(errors="replace").strip(". \n"))
                continue
            for line in text.removesuffix(b"\n").split(b"\n"):
                if match := STAMP.match(line):
                    written_at = match[1]
                yield written_at, line[match.end() :] if match else line
