"""The host node's connections to the two programs of a transfer. One thread leads both, and believes neither."""

from __future__ import annotations

import logging
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from typing import Final

from deployments.access.worker_interfaces import Terminal
from node.workers.stopping import raise_if_stopping
from workers.executors.base import ExecutorError
from workers.storage.transfer.end import End

logger = logging.getLogger(__name__)
LOOK_S: Final = 0.5


class Ends:
    """The open ends of one thread. While it waits for one, `look` keeps the others open, and calls `check`."""

    def __init__(self, check: Callable[[], None]) -> None:
        self._check, self._looked = check, 0.0
        self._open: list[End] = []

    @contextmanager
    def opened(self, *starts: tuple[str, Callable[[], Terminal]]) -> Iterator[list[End]]:
        """Start programs, each with the name of its node, and yield them once they run."""
        with ExitStack() as stack:
            ends = []
            for name, start in starts:
                terminal = start()
                stack.callback(terminal_close, terminal)
                ends.append(End(terminal, name, self.look))
                self._open.append(ends[-1])
                stack.callback(self._open.pop)
            for end in ends:
                end.greet()
            yield ends
            for end in ends:
                end.close_input()
            for end in ends:
                end.await_end()

    def look(self) -> None:
        """Do what a long wait must not neglect."""
        raise_if_stopping()
        if time.monotonic() - self._looked > LOOK_S:
            self._looked = time.monotonic()
            self._check()
            for end in self._open:
                end.nudge()


def terminal_close(terminal: Terminal) -> None:
    """Close a terminal, also if its engine does not answer."""
    try:
        terminal.close()
    except ExecutorError as error:
        logger.warning("ending the work on a volume: %s", error.detail)
