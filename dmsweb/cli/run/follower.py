"""Follows one stream of an allocation's log to its last byte, across broken connections."""

from __future__ import annotations

import sys
import threading
import time
from collections.abc import Callable
from typing import TYPE_CHECKING

from capabilities.rules.legacy_text import is_gap_notice
from capabilities.rules.refusal import Refusal
from deployments.access.logs.frames import NOTICE
from dmsweb.client.transport import Transport

if TYPE_CHECKING:
    from dmsweb.cli.common.session import Session

# The stream closes by itself after the end. If a proxy keeps it open, the command must end nevertheless.
DRAIN_S = 10.0
POLL_S = 0.2


class LogStreamFollower:
    """Prints `stream` of an allocation's log, in a thread with its own connection.

    With --json, `chunks` collects the text instead. `missing` holds the notices about parts that could not be read.
    """

    def __init__(
        self,
        session: Session,
        allocation: str,
        stream: str,
        lock: threading.Lock,
        attempt: int = 0,
        before_print: Callable[[], None] = lambda: None,
    ) -> None:
        self.stream = stream
        self.chunks: list[bytes] = []
        self.missing: list[str] = []
        self._seen_notices: set[str] = set()
        self._session = session
        self._path = f"/allocations/{allocation}/logs/"
        self._client = Transport.connect(session.home, session.url, session.token)
        self._lock = lock
        self._before_print = before_print
        self._attempt = attempt
        self._written_bytes = 0
        self._progressed_at = 0.0
        self._turn = 0
        self._complete = False
        self._thread = threading.Thread(target=self._follow, name=f"log-{stream}", daemon=True)

    @property
    def has_ended(self) -> bool:
        """Whether the site has closed the stream."""
        return not self._thread.is_alive()

    def start(self) -> None:
        """Start to follow the log. If the allocation has not started yet, wait for it."""
        self._thread.start()

    def finish(self) -> None:
        """Print the rest of the log after the allocation has ended. Raises Refusal if that fails."""
        self._progressed_at = time.monotonic()
        while self._thread.is_alive():
            self._thread.join(POLL_S)
            # The lock is held while a chunk is written, so a slow reader of our output causes no time-out.
            with self._lock:
                if time.monotonic() - self._progressed_at > DRAIN_S:
                    break
        with self._lock:
            self._turn += 1
        if not self._complete:
            self._client = Transport.connect(self._session.home, self._session.url, self._session.token)
            self._read(self._turn, follow=False)

    def _follow(self) -> None:
        try:
            self._read(0, follow=True)
        except (Refusal, OSError):
            # There are too many followers, or the site restarts. `finish` reads the rest.
            return

    def _read(self, turn: int, *, follow: bool) -> None:
        """Print the part of the log that is not printed yet. Stop when `finish` has started another reading."""
        skip_bytes = self._written_bytes
        # The output of a command is for who has started it, with every byte.
        params = {"stream": self.stream, "exact": "1"} | ({"follow": "1"} if follow else {})
        if self._attempt:
            params["attempt"] = str(self._attempt)
        for kind, chunk in self._client.log(self._path, **params):
            with self._lock:
                if turn != self._turn:
                    return
                if chunk:
                    self._before_print()
                if kind == NOTICE:
                    self._report_notice(chunk)
                elif skip_bytes < len(chunk):
                    self._write_chunk(chunk[skip_bytes:] if skip_bytes else chunk)
                self._progressed_at = time.monotonic()
            if kind != NOTICE:
                skip_bytes = max(0, skip_bytes - len(chunk))
        self._complete = True

    def _report_notice(self, text: bytes) -> None:
        notice = text.decode(errors="replace").removeprefix("... ").rstrip("\n")
        if notice in self._seen_notices:
            return
        self._seen_notices.add(notice)
        if is_gap_notice(text):
            self.missing.append(notice)
        else:
            self._session.output.log(notice)

    def _write_chunk(self, chunk: bytes) -> None:
        self._written_bytes += len(chunk)
        if self._session.json:
            self.chunks.append(chunk)
            return
        target = (sys.stdout if self.stream == "stdout" else sys.stderr).buffer
        target.write(chunk)
        target.flush()
