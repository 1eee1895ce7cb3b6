"""The host node's connections to the two programs of a transfer. One thread leads both, and believes neither."""

import logging
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from typing import Final

from deployments.worker_interfaces import Terminal
from node.workers.stopping import raise_if_stopping
from workers.executors.base import ExecutorError
from workers.transfers.endpoint import TransferEndpoint

logger = logging.getLogger(__name__)
POLL_S: Final = 0.5


class EndpointGroup:
    """The open ends of one thread. While it waits for one, `poll` keeps the others open, and calls `check`."""

    def __init__(self, check: Callable[[], None]) -> None:
        self._check, self._polled_at = check, 0.0
        self._open: list[TransferEndpoint] = []

    @contextmanager
    def open_endpoints(self, *starts: tuple[str, Callable[[], Terminal]]) -> Iterator[list[TransferEndpoint]]:
        """Start programs, each with the name of its node, and yield them once they run."""
        with ExitStack() as stack:
            endpoints = []
            for name, start in starts:
                terminal = start()
                stack.callback(close_terminal_quietly, terminal)
                endpoints.append(TransferEndpoint(terminal, name, self.poll))
                self._open.append(endpoints[-1])
                stack.callback(self._open.pop)
            for endpoint in endpoints:
                endpoint.read_greeting()
            yield endpoints
            for endpoint in endpoints:
                endpoint.close_input()
            for endpoint in endpoints:
                endpoint.wait_for_exit()

    def poll(self) -> None:
        """Do what a long wait must not neglect."""
        raise_if_stopping()
        if time.monotonic() - self._polled_at > POLL_S:
            self._polled_at = time.monotonic()
            self._check()
            for endpoint in self._open:
                endpoint.keep_alive()


def close_terminal_quietly(terminal: Terminal) -> None:
    """Close a terminal, also if its engine does not answer."""
    try:
        terminal.close()
    except ExecutorError as error:
        logger.warning("ending the work on a volume: %s", error.detail)
