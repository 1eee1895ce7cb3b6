"""Wait until a real executor has ended an allocation."""

import time
from collections.abc import Callable

from deployments.models import Allocation
from deployments.rules import states
from tests.support import runner as run

WAIT_S = 30


def wait_until(condition: Callable[[], bool], what: str) -> None:
    limit = time.monotonic() + WAIT_S
    while not condition():
        assert time.monotonic() < limit, f"never: {what}"
        time.sleep(0.05)


def has_ended(row: Allocation) -> bool:
    run.collect_execution(row.execution_id)
    row.refresh_from_db()
    return row.status in states.ALLOCATION_TERMINAL
