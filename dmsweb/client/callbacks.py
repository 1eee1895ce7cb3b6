"""The session of a `Client`, which passes messages and progress to the caller's functions."""

import logging
import threading
from collections.abc import Callable, Mapping
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass
from typing import Self

from dmsweb.client.session import ByteCounter, Reporter, SiteSession
from dmsweb.client.transport import Transport
from dmsweb.home import Home
from node.actors.rules.headers import FIELD

# Only `warn` logs above INFO: Python prints warnings even if a program has not set up logging.
logger = logging.getLogger("dmsweb.client")


@dataclass(frozen=True, slots=True)
class Progress:
    """How far an upload, a download or a sync is. `total_bytes` is None if the size is unknown."""

    label: str
    done_bytes: int
    total_bytes: int | None


@dataclass(frozen=True, slots=True)
class CallbackReporter:
    """Implements `Reporter` without printing."""

    on_message: Callable[[str], object] | None
    on_progress: Callable[[Progress], object] | None

    def __reduce__(self) -> tuple[type[CallbackReporter], tuple[None, None]]:
        """Leave the callbacks out of a pickle: lambdas, and the functions of a notebook, exist in one process only."""
        return type(self), (None, None)

    def __deepcopy__(self, memo: object) -> CallbackReporter:
        """Let a copy in this process report to the same callbacks."""
        return self

    def log(self, text: str) -> None:
        """Report a step or a warning."""
        logger.info("%s", text)
        if self.on_message is not None:
            self.on_message(text)

    def warn(self, message: str, hint: str) -> None:
        """Report what must not go unnoticed, also to a program that has no `on_message`."""
        if self.on_message is None:
            logger.warning("%s; %s", message, hint)
        else:
            self.log(f"warning: {message}")
            self.log(f"  hint: {hint}")

    def report_problem(self, text: str) -> None:
        """Report a failure. The API raises an exception for it when the rest of the work is done."""
        self.log(text)

    def track_transfer(self, label: str, total: int = 0) -> AbstractContextManager[ByteCounter]:
        """Return the counter of a transfer."""
        return nullcontext(_CallbackCounter(label, total or None, self.on_progress))


class _CallbackCounter:
    def __init__(
        self, label: str, total: int | None, on_progress: Callable[[Progress], object] | None
    ) -> None:
        self.done = 0
        self._label = label
        self._total = total
        self._on_progress = on_progress
        self._lock = threading.Lock()

    def add(self, size: int) -> None:
        with self._lock:
            self.done += size
            if size and self._on_progress is not None:
                self._on_progress(Progress(self._label, self.done, self._total))


class ApiSession(SiteSession):
    """The site at `url`, else those of the saved logins, else the one that runs in `home`."""

    def __init__(self, home: Home, url: str, token: str, output: Reporter, outage_timeout_s: float) -> None:
        self.output = output
        self.home = home
        self.outage_timeout_s = outage_timeout_s
        self.url, self.token = url, token
        self.offline_sites = {}
        self.apply_saved_logins()
        # By address. The copies of this session share them.
        self._transports: dict[str, Transport] = {}
        if not self.has_several_sites:
            self._transports[self.url] = Transport.connect(home, self.url, self.token)

    @property
    def client(self) -> Transport:
        """The connection to the site."""
        if self.url not in self._transports:
            self.require_one_site()
            self._transports.setdefault(self.url, Transport.connect(self.home, self.url, self.token))
        return self._transports[self.url]

    def copy_for_selection(self) -> Self:
        """Return the session for one call of the API. It also asks the sites that were off at the last one."""
        session = super().copy_for_selection()
        session.offline_sites = {}
        return session

    def close(self) -> None:
        """Close the idle connections to all sites."""
        for transport in list(self._transports.values()):
            transport.close()

    def _invoke(self, path: str, payload: Mapping[str, object], timeout_s: float | None) -> object:
        response = self.client.call(path, payload, timeout_s=timeout_s)
        for warning in response.get(FIELD, ()):
            self.output.log(f"warning: {warning}")
        return response
