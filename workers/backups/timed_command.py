"""Runs a command for a backup on any node, and gives it up when it takes too long."""

import logging
import threading
import time
from collections.abc import Callable
from typing import Final, Self

from deployments.worker_interfaces import Terminal
from node.workers.stopping import raise_if_stopping
from workers.transfers.endpoint_group import close_terminal_quietly

logger = logging.getLogger(__name__)
POLL_S: Final = 0.1
KEPT_BYTES: Final = 1 << 16


class TimedCommand:
    """A terminal whose output a thread takes.

    It is closed after `within_s`, unless `reset_timeout` starts that time again.

    `said` is the beginning of the output, and `code` is None if the command has not ended by itself.
    """

    def __init__(self, terminal: Terminal, within_s: float) -> None:
        self.terminal, self._within_s = terminal, within_s
        self.output, self.timed_out = b"", False
        self.code: int | None = None
        self._has_output, self._finished = threading.Event(), threading.Event()
        self.reset_timeout()
        for work in (self._read, self._enforce_timeout):
            threading.Thread(target=work, name="backup-command", daemon=True).start()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        close_terminal_quietly(self.terminal)

    @property
    def ended(self) -> bool:
        """Whether there is no more output."""
        return self._finished.is_set()

    def reset_timeout(self) -> None:
        """Give it its whole time again."""
        self._deadline = time.monotonic() + self._within_s

    def wait_for_output(self, on_wait: Callable[[], None]) -> bool:
        """Wait for the first output, and return whether it still runs. `on_wait` is called meanwhile."""
        while not self._has_output.wait(POLL_S):
            on_wait()
        return not self.ended

    def finish(self, on_wait: Callable[[], None] = raise_if_stopping) -> int | None:
        """End the input, and return `code` once it is known."""
        self.terminal.close_input()
        while not self._finished.wait(POLL_S):
            on_wait()
        return self.code

    def _read(self) -> None:
        try:
            while piece := self.terminal.read():
                if piece[0] == "stdout":
                    self.output += piece[1][: KEPT_BYTES - len(self.output)]
                    self._has_output.set()
            code = self.terminal.wait()
            self.code = None if self.timed_out else code
        except Exception as error:  # noqa: BLE001 - whatever another site sends, the caller learns that it has no code
            logger.warning("a command of a backup: %s", error)
        finally:
            self._finished.set()
            self._has_output.set()

    def _enforce_timeout(self) -> None:
        while not self._finished.wait(max(0.0, self._deadline - time.monotonic())):
            if time.monotonic() >= self._deadline:
                self.timed_out = True
                close_terminal_quietly(self.terminal)
                return
