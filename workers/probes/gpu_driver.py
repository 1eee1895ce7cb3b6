"""A time limit for calls to NVIDIA's driver, which can hang for good, for example after a suspend."""

import threading
from collections.abc import Callable
from concurrent.futures import Future
from typing import Final

from capabilities.config.numbers import NUMBERS

DRIVER_HANGS: Final = "the NVIDIA driver does not respond"
# A call into the driver cannot be cancelled. While one is overdue, no further threads pile up behind it.
_overdue_calls: set[threading.Thread] = set()


class DriverError(Exception):
    """The driver is installed, but does not work."""


def call_driver[Result](query: Callable[[], Result]) -> Result:
    """Return the result of `query`. Raise DriverError if it takes too long, or while an earlier one still hangs."""
    if any(thread.is_alive() for thread in _overdue_calls.copy()):  # a forked process has none of them
        raise DriverError(DRIVER_HANGS)
    outcome = Future[Result]()

    def run_query() -> None:
        try:
            outcome.set_result(query())
        except Exception as error:  # noqa: BLE001 - the waiting thread raises it
            outcome.set_exception(error)

    # Python would wait for an executor's thread when the process exits.
    thread = threading.Thread(target=run_query, name="gpu-driver", daemon=True)
    thread.start()
    try:
        return outcome.result(NUMBERS.gpu_driver_timeout_s)
    except TimeoutError:
        _overdue_calls.add(thread)
        outcome.add_done_callback(lambda _: _overdue_calls.discard(thread))
        raise DriverError(DRIVER_HANGS) from None
