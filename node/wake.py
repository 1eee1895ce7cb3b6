"""Wake a worker by task name after the commit. Only in this way does a lower package ask for work on the outside.

A wake-up may be lost (broker down, worker killed). The row that was written first stays, and the periodic sweep finds
it. So a failure to publish is logged and never reaches the caller. A command line that works on the database of a
stopped site has no worker to wake, and does not complain.
"""

from __future__ import annotations

import contextvars
import logging
import os
from functools import partial
from typing import Final

from celery import current_app
from django.db import transaction

from node.logger.rules.context import request_id
from node.logger.rules.spans import TRACE_HEADER, carried

logger = logging.getLogger(__name__)
# The queue of the worker that talks to other sites.
NETWORK: Final = "network"
# The header with the id of the request for which a task works.
REQUEST_HEADER = "dms_request"


def wake(task: str, *args: object, queue: str, after_s: float = 0.0) -> None:
    """Send `task` with `args` to `queue` after the current transaction has committed. It runs `after_s` later."""
    now = contextvars.copy_context()  # the request and the trace may have ended by the commit
    transaction.on_commit(partial(now.run, send, task, *args, queue=queue, after_s=after_s))


def send(task: str, *args: object, queue: str, after_s: float = 0.0) -> None:
    """Send a task at once, for a caller that has written nothing."""
    ids = {REQUEST_HEADER: request_id(), TRACE_HEADER: carried()}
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
        level = logging.WARNING if os.environ.get("DMS_PROCESS") else logging.DEBUG
        logger.log(level, "wake %s%r on %s failed, the sweep will find it: %s", task, args, queue, error)
