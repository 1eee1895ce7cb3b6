"""Wake a worker by task name after the commit. Only in this way does a lower package ask for work on the outside.

A wake-up may be lost (broker down, worker killed). The row that was written first stays, and the periodic sweep finds
it. So a failure to publish is logged and never reaches the caller. A command line that works on the database of a
stopped site has no worker to wake, and does not complain.
"""

import contextvars
import logging
import os
import time
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from typing import Final
from uuid import UUID

from celery import current_app
from django.db import transaction

from capabilities.config.numbers import NUMBERS
from node.logger.rules.context import get_request_id
from node.logger.rules.spans import carried, keep_current_span
from node.logger.rules.traceparent import TRACE_HEADER

logger = logging.getLogger(__name__)
# The queue of the tasks that talk to other sites.
NETWORK_QUEUE: Final = "network"
# The queues of nodes begin with this name. In `-Q` and `-X` it stands for the queue of the home's node.
EXECUTOR: Final = "executor"
# The header with the id of the request for which a task works.
REQUEST_HEADER = "dms_request"
# A broker that refuses a connection does so at once. A failure that takes this long means that it is silent.
SILENT_S: Final = 1.0
_suppressed: Final = contextvars.ContextVar("unsent", default=False)
_silent_until = 0.0


def format_node_queue(node_id: UUID | str) -> str:
    """Return the queue of a node."""
    return f"{EXECUTOR}.{node_id}"


def parse_queue_node_id(queue: str) -> UUID | None:
    """Return the node whose queue this is; None for any other queue."""
    try:
        return UUID(queue.removeprefix(f"{EXECUTOR}."))
    except ValueError:
        return None


@contextmanager
def suppress_wakeups() -> Iterator[None]:
    """Drop the wake-ups of a caller that must never wait for the broker."""
    token = _suppressed.set(True)
    try:
        yield
    finally:
        _suppressed.reset(token)


def enqueue_on_commit(task: str, *args: object, queue: str, after_s: float = 0.0) -> None:
    """Send `task` with `args` to `queue` after the current transaction has committed. It runs `after_s` later."""
    keep_current_span()
    context = contextvars.copy_context()  # the request and the trace may have ended by the commit
    transaction.on_commit(partial(context.run, enqueue_now, task, *args, queue=queue, after_s=after_s))


def enqueue_now(task: str, *args: object, queue: str, after_s: float = 0.0) -> None:
    """Send a task at once, for a caller that has written nothing.

    After a silent broker has held up one caller, the next ones do not try for a while. Other sites wait for their
    answers, and the leases of their jobs depend on them.
    """
    global _silent_until
    started = time.monotonic()
    if _suppressed.get() or started < _silent_until:
        return
    ids = {REQUEST_HEADER: get_request_id(), TRACE_HEADER: carried()}
    try:
        current_app.send_task(
            task,
            args=list(args),
            queue=queue,
            ignore_result=True,
            retry=False,
            headers={name: value for name, value in ids.items() if value} or None,
            countdown=after_s or None,
        )
    except Exception as error:  # noqa: BLE001 - any broker failure: the sweep finds the row
        if time.monotonic() - started > SILENT_S:
            _silent_until = time.monotonic() + NUMBERS.broker_silent_s
        level = logging.WARNING if os.environ.get("DMS_PROCESS") else logging.DEBUG
        logger.log(level, "wake %s%r on %s failed, the sweep will find it: %s", task, args, queue, error)
