"""Runs a command inside an execution without a person at it, and limits its time and its output."""

import threading
import time
from contextlib import suppress

from deployments.worker_interfaces import Terminal
from workers.executors.base import ExecutorError


class CommandTimeoutError(Exception):
    """The command did not end in time and was killed. `output` is what it had written until then."""

    def __init__(self, output: bytes) -> None:
        super().__init__("the command did not end in time")
        self.output = output


def wait_for_command(terminal: Terminal, *, timeout_s: float, max_bytes: int) -> tuple[int, bytes]:
    """Return the exit code and output of a command that has just started; CommandTimeoutError after `timeout_s`.

    The output is the first `max_bytes` of both streams together. The rest is read and dropped, because a full pipe
    would block the command. In every case, all processes of the command's session are ended.
    """
    deadline = time.monotonic() + timeout_s
    timed_out = threading.Event()

    def on_timeout() -> None:
        timed_out.set()
        with suppress(ExecutorError):  # nobody could catch it in the thread of a timer
            terminal.close()

    watchdog = threading.Timer(timeout_s, on_timeout)
    watchdog.daemon = True
    watchdog.start()
    output = bytearray()
    try:
        terminal.close_input()
        while (piece := terminal.read()) is not None:
            output += piece[1][: max_bytes - len(output)]
            if time.monotonic() > deadline:
                break
        if timed_out.is_set() or time.monotonic() > deadline:
            raise CommandTimeoutError(bytes(output))
        code = terminal.wait()
        if timed_out.is_set():
            raise CommandTimeoutError(bytes(output))
        return code, bytes(output)
    finally:
        watchdog.cancel()
        terminal.close()
        if timed_out.is_set():
            watchdog.join()
