"""Fencing: a node that is cut off from its site ends its executions before the site runs them on another node.

Each heartbeat that the site has received permits the executions to run for `job_lease_s`. After that, the node kills
every execution that the site may redeploy. It repeats this until it reaches the site again, because an execution that
was just starting may appear later. The killed executions have the cause `cut_off`, and the site starts them again, on
this node or another one.

The home stores the time of the last heartbeat, on a clock that runs since the machine's start. A worker that restarts
while the site is unreachable therefore knows it, too. If all processes of the node are dead, nothing ends its
executions: see docs/limits.md.
"""

from __future__ import annotations

import json
import logging
import threading
import time
from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass
from pathlib import Path

from django.conf import settings

from capabilities.rules.numbers import NUMBERS
from workers.executors.base import Cause, Executor, ExecutorError, Runtime, State
from workers.executors.registry import executors

logger = logging.getLogger(__name__)
LOOK_S = 1.0
BOOT = Path("/proc/sys/kernel/random/boot_id")
WHY = "its node could not reach the site for {:.0f} s, and the site may run it on another node by then"


def now_s() -> float:
    """Return the seconds since this machine's start, including time in suspension."""
    return time.clock_gettime(time.CLOCK_BOOTTIME)


@dataclass(frozen=True, slots=True)
class Lease:
    """The node's DID, the time of its last successful heartbeat, and the allocations that are never redeployed."""

    did: str
    heard_s: float
    staying: frozenset[str]


class Fence:
    """The lease of the executions on this node. `file` returns the path that stores it over a restart of the worker."""

    def __init__(self, file: Callable[[], Path], having: Callable[[str], Mapping[str, Executor]]) -> None:
        self._file, self._having = file, having
        self._lease: Lease | None = None

    def heard(self, did: str, at_s: float, staying: Collection[str]) -> None:
        """Store that the site has received the heartbeat of `at_s`. It never redeploys the allocations in `staying`."""
        self._lease = Lease(did, at_s, frozenset(staying))
        document = {"boot": _boot(), "node": did, "heard_s": at_s, "staying": sorted(staying)}
        path = self._file()
        temporary = path.with_suffix(".new")
        temporary.write_text(json.dumps(document))
        temporary.replace(path)

    def forget(self) -> None:
        """Delete the lease, because the worker stops on request."""
        self._lease = None
        self._file().unlink(missing_ok=True)

    def remember(self) -> None:
        """Read the lease of the previous worker process, unless the machine has restarted since."""
        try:
            document = json.loads(self._file().read_text())
        except (OSError, ValueError):
            return
        if document.get("boot") == _boot():
            self._lease = Lease(document["node"], document["heard_s"], frozenset(document["staying"]))

    def turn(self, at_s: float) -> list[str]:
        """Kill the executions whose lease has expired, and return their ids."""
        lease = self._lease
        if lease is None or at_s - lease.heard_s <= NUMBERS.job_lease_s:
            return []
        why = WHY.format(at_s - lease.heard_s)
        ended = []
        for name, executor in self._having(lease.did).items():
            try:
                ended += _kill(executor, lease, why)
            except ExecutorError as error:
                logger.warning("ending the executions of %s: %s", name, error.detail)
        return ended

    def run(self, stop: threading.Event) -> None:
        """Check the lease every second until the worker stops."""
        while not stop.wait(LOOK_S):
            try:
                self.turn(now_s())
            except Exception:
                logger.exception("ending executions whose lease has expired")


def _kill(executor: Runtime, lease: Lease, why: str) -> list[str]:
    ended = []
    for found in executor.executions(lease.did):
        if found.state == State.RUNNING and found.allocation_id not in lease.staying:
            logger.warning("killing %s: %s", found.execution_id, why)
            executor.kill(found.execution_id, Cause.CUT_OFF, why)
            ended.append(found.execution_id)
    return ended


def _boot() -> str:
    try:
        return BOOT.read_text().strip()
    except OSError:
        return ""


FENCE = Fence(lambda: settings.DMS_HOME.path("run", "lease.json"), executors)
