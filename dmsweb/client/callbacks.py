"""The session of a `Client`, which passes messages and progress to the caller's functions."""

import logging
import threading
from collections.abc import Callable, Mapping
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass

from dmsweb.client.saved_login import apply_saved_login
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
    """The site at `url`, else that of the saved login, else the one that runs in `home`."""

    def __init__(self, home: Home, url: str, token: str, output: Reporter, outage_timeout_s: float) -> None:
        self.output = output
        self.home = home
        self.outage_timeout_s = outage_timeout_s
        url, token = apply_saved_login(home, url, token)
        self._transport = Transport.connect(home, url, token)

    @property
    def client(self) -> Transport:
        """The connection to the site."""
        return self._transport

    def _invoke(self, path: str, payload: Mapping[str, object], timeout_s: float | None) -> object:
        response = self.client.call(path, payload, timeout_s=timeout_s)
        for warning in response.get(FIELD, ()):
            self.output.log(f"warning: {warning}")
        return response
