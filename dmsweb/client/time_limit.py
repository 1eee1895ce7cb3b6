"""Limits the time of all requests in a block of code, whatever state the connection is in."""

import math
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from contextlib import contextmanager
from contextvars import ContextVar

from dmsweb.client.connections import build_timeout_refusal

# A request that begins at or after the deadline still gets this long, so that a wait can report the latest state.
REQUEST_MIN_S = 3.0
NO_LIMITS = (math.inf, math.inf)

_limits: ContextVar[tuple[float, float]] = ContextVar("request_limits", default=NO_LIMITS)


def compute_deadline(timeout_s: float | None) -> float:
    """Return the value of `time.monotonic` at which a timeout expires. None never expires."""
    return math.inf if timeout_s is None else time.monotonic() + timeout_s


@contextmanager
def limit_requests(deadline: float, request_max_s: float = math.inf) -> Iterator[None]:
    """Give up the JSON requests of this block at the `deadline`, and each after `request_max_s`."""
    outer_deadline, outer_max_s = _limits.get()
    token = _limits.set((min(deadline, outer_deadline), min(request_max_s, outer_max_s)))
    try:
        yield
    finally:
        _limits.reset(token)


def send_within_limit[Result](request: Callable[[], Result], url: str) -> Result:
    """Return the result of a request to the site at `url`. Raise Refusal if the limit of the block passes first.

    A socket's timeout covers neither the name lookup, nor a response that trickles in, nor retries. The request
    therefore runs in a thread, which is left to its own timeouts when the caller gives up.
    """
    deadline, request_max_s = limits = _limits.get()
    if limits == NO_LIMITS:
        return request()
    future: Future[Result] = Future()

    def send() -> None:
        _limits.set(NO_LIMITS)  # newer versions of Python may pass the context on to a thread
        try:
            future.set_result(request())
        except Exception as error:  # noqa: BLE001 - the caller's thread raises it
            future.set_exception(error)

    threading.Thread(target=send, name="request", daemon=True).start()
    try:
        return future.result(min(request_max_s, max(deadline - time.monotonic(), REQUEST_MIN_S)))
    except TimeoutError:
        raise build_timeout_refusal(url) from None
