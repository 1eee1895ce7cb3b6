"""Runs a command for a backup on any node, and gives it up when it takes too long."""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable
from typing import Final, Self

from deployments.access.worker_interfaces import Terminal
from node.workers.stopping import raise_if_stopping
from workers.storage.transfer.ends import terminal_close

logger = logging.getLogger(__name__)
LOOK_S: Final = 0.1
KEPT_BYTES: Final = 1 << 16


class Running:
    """A terminal whose output a thread takes. It is closed after `within_s`, unless `renew` starts that time again.

    `said` is the beginning of the output, and `code` is None if the command has not ended by itself.
    """

    def __init__(self, terminal: Terminal, within_s: float) -> None:
        self.terminal, self._within_s = terminal, within_s
        self.said, self.late = b"", False
        self.code: int | None = None
        self._spoke, self._over = threading.Event(), threading.Event()
        self.renew()
        for work in (self._read, self._watch):
            threading.Thread(target=work, name="backup-command", daemon=True).start()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        terminal_close(self.terminal)

    @property
    def ended(self) -> bool:
        """Whether there is no more output."""
        return self._over.is_set()

    def renew(self) -> None:
        """Give it its whole time again."""
        self._until = time.monotonic() + self._within_s

    def begun(self, waiting: Callable[[], None]) -> bool:
        """Wait for the first output, and return whether it still runs. `waiting` is called meanwhile."""
        while not self._spoke.wait(LOOK_S):
            waiting()
        return not self.ended

    def finish(self, waiting: Callable[[], None] = raise_if_stopping) -> int | None:
        """End the input, and return `code` once it is known."""
        self.terminal.close_input()
        while not self._over.wait(LOOK_S):
            waiting()
        return self.code

    def _read(self) -> None:
        try:
            while piece := self.terminal.read():
                if piece[0] == "stdout":
                    self.said += piece[1][: KEPT_BYTES - len(self.said)]
                    self._spoke.set()
            code = self.terminal.wait()
            self.code = None if self.late else code
        except Exception as fault:  # noqa: BLE001 - whatever another site sends, the caller learns that it has no code
            logger.warning("a command of a backup: %s", fault)
        finally:
            self._over.set()
            self._spoke.set()

    def _watch(self) -> None:
        while not self._over.wait(max(0.0, self._until - time.monotonic())):
            if time.monotonic() >= self._until:
                self.late = True
                terminal_close(self.terminal)
                return
