"""Fencing: a node that is cut off from its site ends its executions before the site runs them on another node.

Each heartbeat that the site has received permits the executions to run for `job_lease_s`. After that, the node kills
every execution that the site may redeploy. It repeats this until it reaches the site again, because an execution that
was just starting may appear later. The killed executions have the cause `cut_off`, and the site starts them again, on
this node or another one.

A job of another site has a lease of its own, which may be shorter. Nobody renews or ends it while the database or the
leader is away. So each of its allocations has a deadline here.

The home stores the time of the last heartbeat, on a clock that runs since the machine's start. A worker that restarts
while the site is unreachable therefore knows it, too. If all processes of the node are dead, nothing ends its
executions: see docs/trust/limits.md.
"""

import json
import logging
import math
import threading
from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, field, replace
from pathlib import Path

from django.conf import settings

from capabilities.config.numbers import NUMBERS
from capabilities.rules.atomic_files import write_atomically
from node.hosts.rules import read_boot_clock_s
from workers.executors.base import Cause, ExecutionState, Executor, ExecutorError, Runtime
from workers.executors.registry import get_executors

logger = logging.getLogger(__name__)
POLL_S = 1.0
BOOT = Path("/proc/sys/kernel/random/boot_id")
KILL_REASON = (
    "its machine could not reach the site before its lease was over, and it may run on another machine by now"
)


@dataclass(frozen=True, slots=True)
class FenceLease:
    """The time that the executions of the node `did` have without further news.

    They may run until `until_s`, and those of the allocations in `staying` for ever. `deadlines_s` come before both.
    """

    did: str
    until_s: float = math.inf
    staying: frozenset[str] = frozenset()
    deadlines_s: Mapping[str, float] = field(default_factory=dict)

    def get_deadline_s(self, allocation_id: str) -> float:
        """Return when the execution of an allocation must end."""
        own_s = math.inf if allocation_id in self.staying else self.until_s
        return min(own_s, self.deadlines_s.get(allocation_id, math.inf))


class Fence:
    """The lease of the executions on this node. `file` returns the path that stores it over a restart of the worker."""

    def __init__(
        self, file: Callable[[], Path], list_executors: Callable[[str], Mapping[str, Executor]]
    ) -> None:
        self._file, self._get_executors = file, list_executors
        self._lease: FenceLease | None = None
        self._writing = threading.Lock()

    def record_heartbeat(self, did: str, at_s: float, staying: Collection[str]) -> None:
        """Store that the site has received the heartbeat of `at_s`. It never redeploys the allocations in `staying`."""
        with self._writing:
            current = self._lease or FenceLease(did)
            self._store(
                replace(current, did=did, until_s=at_s + NUMBERS.job_lease_s, staying=frozenset(staying))
            )

    def set_deadlines(self, did: str, deadlines_s: Mapping[str, float]) -> None:
        """Store by when these allocations of other sites' jobs must have ended."""
        with self._writing:
            current = self._lease or FenceLease(did)
            if current.deadlines_s != deadlines_s:
                self._store(replace(current, deadlines_s=deadlines_s))

    def _store(self, lease: FenceLease) -> None:
        self._lease = lease
        document = {
            "boot": _read_boot_id(),
            "node": lease.did,
            "until_s": lease.until_s,
            "staying": sorted(lease.staying),
            "deadlines_s": dict(lease.deadlines_s),
        }
        write_atomically(self._file(), json.dumps(document))

    def clear_lease(self) -> None:
        """Delete the lease, because the worker stops on request."""
        self._lease = None
        self._file().unlink(missing_ok=True)

    def restore_lease(self) -> None:
        """Read the lease of the previous worker process, unless the machine has restarted since."""
        try:
            document = json.loads(self._file().read_text())
        except OSError, ValueError:
            return
        if document.get("boot") == _read_boot_id():
            # Release 0.3 stored the time of the heartbeat.
            until_s = document.get("until_s") or document["heard_s"] + NUMBERS.job_lease_s
            staying = frozenset(document["staying"])
            self._lease = FenceLease(document["node"], until_s, staying, document.get("deadlines_s", {}))

    def kill_expired(self, at_s: float) -> list[str]:
        """Kill the executions whose lease has expired, and return their ids."""
        lease = self._lease
        if lease is None or at_s <= min([lease.until_s, *lease.deadlines_s.values()]):
            return []
        ended = []
        for name, executor in self._get_executors(lease.did).items():
            try:
                ended += _kill(executor, lease, at_s)
            except ExecutorError as error:
                logger.warning("ending the executions of %s: %s", name, error.detail)
        return ended

    def run(self, stop: threading.Event, *, stands_in: bool = False) -> None:
        """Check the lease every second until `stop` is set. Whoever `stands_in` for the worker reads its file."""
        while not stop.wait(POLL_S):
            try:
                if stands_in:
                    self.restore_lease()
                self.kill_expired(read_boot_clock_s())
            except Exception:
                logger.exception("ending executions whose lease has expired")


def _kill(executor: Runtime, lease: FenceLease, at_s: float) -> list[str]:
    ended = []
    for execution in executor.list_executions(lease.did):
        if execution.state == ExecutionState.RUNNING and at_s > lease.get_deadline_s(execution.allocation_id):
            logger.warning("killing %s: %s", execution.execution_id, KILL_REASON)
            executor.kill(execution.execution_id, Cause.CUT_OFF, KILL_REASON)
            ended.append(execution.execution_id)
    return ended


def _read_boot_id() -> str:
    try:
        return BOOT.read_text().strip()
    except OSError:
        return ""


FENCE = Fence(lambda: settings.DMS_HOME.path("run", "lease.json"), get_executors)
