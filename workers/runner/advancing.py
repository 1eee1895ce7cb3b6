"""Passes changed deployments to the engine in batches."""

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
from node.workers.stopping import raise_if_stopping
from workers.runtime.threads import Spawn

# Under steady load, each round is followed by a pause three times as long. Changes accumulate meanwhile, and a
# larger batch costs less per deployment. A full batch ends the pause.
PAUSE_FACTOR: Final = 3
PAUSE_MAX_S: Final = 1.0


class DeploymentAdvancer:
    """Advances deployments in one thread at a time. Those submitted meanwhile form the next batch.

    Deployments that `list_blocked` returns are skipped. The code that blocks one must submit it again afterwards.
    """

    def __init__(self, spawn: Spawn, list_blocked: Callable[[], Set[str]]) -> None:
        self._spawn = spawn
        self._list_blocked = list_blocked
        self._condition = threading.Condition()
        self._due: dict[str, Context] = {}  # deployment id -> context with its log ids
        self._busy = False

    def advance(
        self, deployment_ids: Iterable[str], requests: Mapping[str, str] = MappingProxyType({})
    ) -> None:
        """Advance deployments now, or in the next batch if another thread is already advancing some.

        `requests` maps a deployment id to the request id for its log lines. The default is the caller's request id.
        """
        with self._condition:
            for deployment_id in deployment_ids:
                with bind_log_ids(request=requests.get(deployment_id, "")):
                    self._due[deployment_id] = copy_context()
            self._condition.notify()
            if self._busy or not self._due:
                return
            self._busy = True
        # Outside the lock, so that other threads can submit deployments while the engine runs.
        self._run_round(after_s=0.0)

    def _run_round(self, after_s: float) -> None:
        started_at = time.monotonic()
        due: dict[str, Context] = {}
        try:
            with self._condition:
                self._condition.wait_for(lambda: len(self._due) >= NUMBERS.steps_at_once, after_s)
                started_at = time.monotonic()
                due = self._due
                self._due = {}
            self._advance_in_batches(due)
        finally:
            with self._condition:
                # Check and clear `_busy` under one lock, or a deployment submitted in between would be missed.
                has_next_round = bool(due and self._due)
                self._busy = has_next_round
            if has_next_round:
                pause_s = 0.0
                if len(due) > 1:  # after the first deployment of a burst, the container engine is still idle
                    pause_s = min(PAUSE_MAX_S, PAUSE_FACTOR * (time.monotonic() - started_at))
                self._spawn(partial(self._run_round, pause_s))

    def _advance_in_batches(self, due: dict[str, Context]) -> None:
        def advance_batch(batch: Sequence[str]) -> None:
            if len(batch) == 1:
                due[batch[0]].copy().run(deployment_advance, batch[0])
            else:
                Context().run(advance_deployments, batch)

        # Tracing turns batching off, because a span belongs to the trace of a single deployment.
        batch_size = 1 if TRACES.is_enabled else NUMBERS.steps_at_once
        remaining = list(due)
        while remaining:
            raise_if_stopping()
            blocked = self._list_blocked()
            batch = [
                deployment_id for deployment_id in remaining[:batch_size] if deployment_id not in blocked
            ]
            remaining = remaining[batch_size:]
            if batch and is_on_worker_node():  # only the host node has the key for bids and tokens
                enqueue_now(ADVANCE_TASK, *batch, queue="orchestrator")
            elif batch:
                run_batch_isolating_failures(advance_batch, batch)
