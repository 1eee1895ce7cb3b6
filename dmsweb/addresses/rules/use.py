"""Tells the use of a service from health checks, and from what an open tab sends by itself.

No header marks a poll. An idle tab of JupyterLab 4 reads seven paths every 10 or 61 s, and saves its layout with a PUT
every 10 s. One of code-server sends a dozen kinds of binary messages every 1 to 60 s, each with a size of its own. So a
poll is what a tab repeats.
"""

import re
from collections.abc import Hashable
from enum import Enum, auto
from typing import Final

from capabilities.rules.cache import LruCache
from dmsweb.addresses.rules.headers import SAFE, Headers, find_service_token_header

# The page that waits for a wake asks with this header.
WAITING: Final = b"x-dms-waiting"
CHECK: Final = re.compile(
    r"(?:/api|/v1|/-)?/(?:health[yz]?|readyz?|livez|ping|metrics|robots\.txt|favicon\.ico)/?"
)
TIME: Final = re.compile(rb"[0-9]{10,}")
# Browsers wake a hidden tab once a minute. After errors, JupyterLab reads every five minutes.
AGAIN_S, READ_AGAIN_S = 90.0, 400.0
BURST, BURST_S = 5, 2.0


class RequestCause(Enum):
    """The cause of a request, as far as its headers tell."""

    PERSON = auto()  # opens a page
    PROGRAM = auto()  # or a page that changes something
    TAB = auto()  # a page that reads something new
    POLL = auto()  # or a health check

    @property
    def wakes(self) -> bool:
        """Whether such a request wakes a service, and keeps it awake until the end of its answer."""
        return self in (RequestCause.PERSON, RequestCause.PROGRAM)


def is_from_page(headers: Headers) -> bool:
    """Say whether a browser sends a request. It writes `Sec-Fetch-*` only for HTTPS and localhost."""
    return not dict(headers).keys().isdisjoint((b"sec-fetch-dest", b"referer", b"origin"))


def classify_request_cause(
    method: str, path: str, headers: Headers, *, from_page: bool, repeated: bool
) -> RequestCause:
    """Return the cause of a request or a WebSocket."""
    header_values = dict(headers)
    if method not in SAFE:
        return RequestCause.POLL if repeated and method == "PUT" else RequestCause.PROGRAM
    wants_page = (
        b"text/html" in header_values.get(b"accept", b"") and header_values.get(b"sec-fetch-dest") != b"empty"
    )
    # Some monitors ask for HTML, too. Only a browser that opens a page sends one of these headers.
    is_opened = (
        header_values.get(b"sec-fetch-dest") == b"document" or b"upgrade-insecure-requests" in header_values
    )
    is_check = CHECK.fullmatch(path) and not is_opened
    if (
        wants_page and not is_check and find_service_token_header(headers) is None
    ) or WAITING in header_values:
        return RequestCause.PERSON
    if repeated or is_check:
        return RequestCause.POLL
    return RequestCause.TAB if from_page else RequestCause.PROGRAM


class PollDetector:
    """Remembers what tabs have sent lately. In doubt something is no poll, because a sleep loses what is in memory."""

    def __init__(self, size: int) -> None:
        self._times = LruCache[int, tuple[float, ...]](size)

    def detect_poll_request(
        self, service: Hashable, method: str, target: bytes, length: bytes, now: float
    ) -> bool:
        """Note a request, and say whether it is a poll. A time in its query only passes caches."""
        before = self._record((service, method, TIME.sub(b"", target), length), now)
        return bool(before) and now - before[-1] < (READ_AGAIN_S if method in SAFE else AGAIN_S)

    def detect_poll_message(self, message: bytes | str, now: float) -> bool:
        """Note a message of one WebSocket, and say whether it is a poll. Keys and pointers come faster than any."""
        before = self._record(len(message) if isinstance(message, bytes) else message, now)
        is_input = len(before) == BURST and now - before[0] < BURST_S
        return bool(before) and now - before[-1] < AGAIN_S and not is_input

    def _record(self, kind: Hashable, now: float) -> tuple[float, ...]:
        """Return the last times at which this kind has come."""
        before = self._times.get(hash(kind)) or ()
        self._times.put(hash(kind), (*before, now)[-BURST:])
        return before
