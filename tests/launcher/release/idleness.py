"""Notices when the running tests leave the processors idle, as they do while they wait for a timer."""

import time

import psutil

# Long enough to include the start of a job that was added after the last window.
WINDOW_S = 15.0
IDLE_PERCENT_MIN = 25.0


class IdlenessMeter:
    """Measures the machine in consecutive windows of time."""

    def __init__(self) -> None:
        self._window_started_at = time.monotonic()
        psutil.cpu_percent()

    def poll_idle_window(self) -> bool:
        """Return True once for each window that has ended with processor time to spare."""
        if time.monotonic() - self._window_started_at < WINDOW_S:
            return False
        self._window_started_at = time.monotonic()
        return 100 - psutil.cpu_percent() >= IDLE_PERCENT_MIN
