"""Hands the deployments that have news to the engine, in batches."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterable, Mapping, Sequence, Set
from contextvars import Context, copy_context
from functools import partial
from types import MappingProxyType
from typing import Final

from capabilities.config.numbers import NUMBERS
from deployments.engine.advance import advance_deployments, deployment_advance
from deployments.services.batches import run_batch_isolating_failures
from deployments.services.stop import ADVANCE_TASK
from node.logger.rules.context import bind_log_ids
from node.logger.rules.spans import TRACES
from node.wake import enqueue_now
from node.workers.rules import is_on_worker_node
from node.workers.stopping import raise_if_stopping, sleep_unless_stopping
from workers.runtime.threads import Spawn

# While news keep coming, the engine works for a quarter of the time, until its batches are full: those cost less.
PAUSE_FACTOR: Final = 3
PAUSE_MAX_S: Final = 1.0


class DeploymentAdvancer:
    """Advances deployments in one thread at a time. What comes meanwhile is the next batch.

    `list_blocked` returns the deployments that have to wait. Whoever holds one back advances it afterwards.
    """

    def __init__(self, spawn: Spawn, list_blocked: Callable[[], Set[str]]) -> None:
        self._spawn, self._list_blocked = spawn, list_blocked
        self._lock = threading.Lock()
        self._due: dict[str, Context] = {}  # each with the ids of the request for which it works
        self._busy = False

    def advance(
        self, deployment_ids: Iterable[str], requests: Mapping[str, str] = MappingProxyType({})
    ) -> None:
        """Advance deployments now, or with the next batch if another thread is at it.

        `requests` has the id of the request for which a deployment advances, unless that is the caller's.
        """
        with self._lock:
            for key in deployment_ids:
                with bind_log_ids(request=requests.get(key, "")):
                    self._due[key] = copy_context()
            if self._busy or not self._due:
                return
            self._busy = True
        self._run_round(after_s=0.0)

    def _run_round(self, after_s: float) -> None:
        started_at, due = time.monotonic() + after_s, {}
        try:
            sleep_unless_stopping(after_s)
            with self._lock:
                due, self._due = self._due, {}
            self._advance_in_batches(due)
        finally:
            with self._lock:
                self._busy = more = bool(due and self._due)
                may_grow = len(due.keys() | self._due.keys()) > 1 and len(self._due) < NUMBERS.steps_at_once
            if more:
                after_s = (
                    min(PAUSE_MAX_S, PAUSE_FACTOR * (time.monotonic() - started_at)) if may_grow else 0.0
                )
                self._spawn(partial(self._run_round, after_s))

    def _advance_in_batches(self, due: dict[str, Context]) -> None:
        def work(batch: Sequence[str]) -> None:
            if len(batch) == 1:
                due[batch[0]].copy().run(deployment_advance, batch[0])
            else:
                Context().run(advance_deployments, batch)

        # A span belongs to the trace of one deployment.
        size, left = 1 if TRACES.is_enabled else NUMBERS.steps_at_once, list(due)
        while left:
            raise_if_stopping()
            blocked = self._list_blocked()
            batch, left = [key for key in left[:size] if key not in blocked], left[size:]
            if batch and is_on_worker_node():  # only the host node has the key for bids and tokens
                enqueue_now(ADVANCE_TASK, *batch, queue="orchestrator")
            elif batch:
                run_batch_isolating_failures(work, batch)
