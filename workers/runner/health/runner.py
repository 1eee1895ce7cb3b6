"""Schedules the health checks of this node's allocations in one thread, and stores their results.

The thread remembers the health of each allocation and writes changes to the database. A restarted worker continues from
there. If the database cannot be read, no check is made until its rows have been read again.
"""

import functools
import logging
import threading
import time
from collections import Counter
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from uuid import UUID

from django.conf import settings
from django.db import DatabaseError, close_old_connections
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from deployments.allocations.rules import health
from deployments.allocations.services.health import (
    MonitoredAttempt,
    list_monitored_attempts,
    load_health_check_specs,
    record_health_result,
)
from deployments.engine.advance import deployment_advance
from deployments.ensemble.model import HealthcheckSpec
from deployments.rules.states import HealthState
from deployments.secrets.rules.masking import SecretMasks
from deployments.secrets.services import load_masks_by_allocation
from workers.docker.hooks.backup_pause import was_paused_since
from workers.executors.base import Cause, ExecutionState, Executor, ExecutorError
from workers.runner.health.checks import HealthCheckResult, HealthCheckTarget, run_health_check
from workers.runtime.threads import Work, run_in_thread

logger = logging.getLogger(__name__)
AttemptKey = tuple[str, int]  # allocation id and attempt number


class HealthWakeup:
    """Wakes the runner when rows have changed or a check has ended."""

    def __init__(self) -> None:
        self.event = threading.Event()
        self.needs_reload = True

    def request_reload(self) -> None:
        """Make the runner read the rows again at once."""
        self.needs_reload = True
        self.event.set()


HEALTH_WAKEUP = HealthWakeup()


@dataclass(slots=True)
class WatchedAttempt:
    """One attempt of an allocation with a health check. While `busy`, only the thread that checks it may change it."""

    row: MonitoredAttempt
    target: HealthCheckTarget
    policy: health.HealthCheckPolicy
    health: health.HealthProgress
    due_at: float
    busy: bool = False
    address: str = ""
    address_until: float = 0.0
    good: bool | None = None
    stored_state: tuple[str, int, bool | None] | None = None
    stored_at: float = 0.0
    masks: SecretMasks = SecretMasks()


class HealthCheckRunner:
    """Checks the allocations on one node. `spawn` runs a check in a thread; `clock` must be monotonic."""

    def __init__(
        self,
        node_id: UUID,
        node_executors: Mapping[str, Executor],
        *,
        spawn: Callable[[str, Work], None] = run_in_thread,
        wakeup: HealthWakeup = HEALTH_WAKEUP,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self._wakeup = wakeup
        self._node_id = node_id
        self._executors = node_executors
        self._spawn = spawn
        self._clock = clock
        self._watched: dict[AttemptKey, WatchedAttempt] = {}
        self._reloaded_at = float("-inf")

    def run(self, stop: threading.Event) -> None:
        """Run checks as they become due, until `stop` is set."""
        while not stop.is_set():
            try:
                close_old_connections()
                pause = self.dispatch_due_checks()
            except Exception:  # e.g. a database outage; the next iteration retries
                logger.exception("health checks; trying again")
                pause = NUMBERS.health_rows_s
            self._wakeup.event.wait(pause)
        close_old_connections()

    def dispatch_due_checks(self) -> float:
        """Hand the due checks to the threads, and return the seconds until the next one is due."""
        now = self._clock()
        # Clear before reading any state, so that a wakeup during this call is not lost.
        self._wakeup.event.clear()
        if self._wakeup.needs_reload or now - self._reloaded_at >= self._get_reload_interval():
            self._wakeup.needs_reload = False
            self._reload_rows(now)
            self._reloaded_at = now
        checks_by_owner = Counter(watched.row.owner_id for watched in self._watched.values() if watched.busy)
        next_due_at = self._reloaded_at + self._get_reload_interval()
        for key, watched in sorted(self._watched.items(), key=lambda item: item[1].due_at):
            if watched.busy:
                continue
            if watched.due_at > now:
                next_due_at = min(next_due_at, watched.due_at)
                break
            if checks_by_owner.total() >= NUMBERS.health_checks_at_once:
                break  # the end of a check wakes the runner
            if checks_by_owner[watched.row.owner_id] >= NUMBERS.health_checks_of_owner_at_once:
                continue
            # Set before spawning: a fast check may clear the flag before `_spawn` returns.
            watched.busy = True
            try:
                self._spawn("check", functools.partial(self._check_and_react, key, watched))
            except RuntimeError:  # out of threads; the next iteration retries
                watched.busy = False
                break
            checks_by_owner[watched.row.owner_id] += 1
        return max(0.02, next_due_at - self._clock())

    def _get_reload_interval(self) -> float:
        return NUMBERS.health_rows_s if self._watched else NUMBERS.health_rows_idle_s

    def _reload_rows(self, now: float) -> None:
        """Read the rows: begin to watch new attempts, and forget those that no longer run."""
        rows = {(row.allocation_id, row.attempt): row for row in list_monitored_attempts(self._node_id)}
        self._watched = {key: watched for key, watched in self._watched.items() if key in rows}
        new_keys = [key for key in rows if key not in self._watched]
        if not new_keys:
            return
        allocation_ids = [key[0] for key in new_keys]
        specs = load_health_check_specs(allocation_ids)
        masks = load_masks_by_allocation(allocation_ids)
        for key in new_keys:
            row = rows[key]
            spec = specs.get(row.allocation_id)
            if spec and row.executor in self._executors:
                self._watched[key] = self._start_watching(row, spec, now)
                self._watched[key].masks = masks.get(row.allocation_id, SecretMasks())

    def _start_watching(self, row: MonitoredAttempt, spec: HealthcheckSpec, now: float) -> WatchedAttempt:
        policy = health.HealthCheckPolicy.from_spec(spec)
        age = max(0.0, (timezone.now() - row.started_at).total_seconds()) if row.started_at else 0.0
        initial = health.build_initial_health(policy, now - age, state=row.health, failures=row.failures)
        due = health.compute_first_check_at(initial, policy, now=now, name=row.allocation_id)
        return WatchedAttempt(
            row, HealthCheckTarget(row.execution_id, row.name, row.dns_name, spec), policy, initial, due
        )

    def _check_and_react(self, key: AttemptKey, watched: WatchedAttempt) -> None:
        """Check one allocation and handle the result. This runs in a thread of its own."""
        started_at = self._clock()
        try:
            if self._watched.get(key) is not watched:
                return
            executor = self._executors[watched.row.executor]
            checked_at = time.time()
            outcome = self._run_check(watched, executor)
            if not outcome.good and was_paused_since(
                settings.DMS_HOME.root, watched.row.execution_id, checked_at
            ):
                outcome = HealthCheckResult(None, "not checked: it is paused for a backup")
            outcome = replace(outcome, text=watched.masks.mask_text(outcome.text))
            now = self._clock()
            previous_health = watched.health
            if outcome.good is not None:
                watched.health = health.apply_check_result(
                    previous_health, watched.policy, good=outcome.good, at=now
                )
            watched.good = outcome.good
            still_running = self._record_result(watched, outcome, now)
            if (
                still_running
                and watched.policy.ends
                and watched.health.state == HealthState.UNHEALTHY
                and outcome.good is False
            ):
                count = watched.health.failures
                detail = f"{count} failure{'s' if count > 1 else ''} in a row; {outcome.text}"
                executor.kill(watched.row.execution_id, Cause.UNHEALTHY, detail)
            if watched.health.state != previous_health.state:
                deployment_advance(watched.row.deployment_id)
        except ExecutorError as error:
            logger.warning("ending unhealthy %s: %s; the next check tries again", key[0], error.detail)
        finally:
            watched.due_at = health.compute_next_check_at(
                watched.health, watched.policy, started_at=started_at, finished_at=self._clock()
            )
            # Clear `busy` only after `due_at` is set, or the scheduler would repeat the check immediately.
            watched.busy = False
            self._wakeup.event.set()

    def _run_check(self, watched: WatchedAttempt, executor: Executor) -> HealthCheckResult:
        if watched.target.spec.type != "command" and self._clock() >= watched.address_until:
            try:
                execution = executor.inspect(watched.row.execution_id)
            except ExecutorError as error:
                return HealthCheckResult(None, f"not checked: {error.detail}")
            if execution.state is not ExecutionState.RUNNING:
                return HealthCheckResult(None, "not checked: the service does not run")
            watched.address = execution.priv_addr
            watched.address_until = self._clock() + NUMBERS.health_address_kept_s
        outcome = run_health_check(
            watched.target, executor, watched.address, timeout_s=watched.policy.timeout_s
        )
        if not outcome.good:
            watched.address_until = 0.0
        return outcome

    def _record_result(self, watched: WatchedAttempt, outcome: HealthCheckResult, now: float) -> bool:
        """Store a changed result at once, and an unchanged one from time to time.

        Return False when the attempt has ended or must stop.
        """
        state = (watched.health.state, watched.health.failures, watched.good)
        interval_s = NUMBERS.health_noted_s if watched.good else NUMBERS.health_noted_bad_s
        if state == watched.stored_state and now - watched.stored_at < interval_s:
            return True
        try:
            still_running = record_health_result(
                watched.row, state=watched.health.state, failures=watched.health.failures, detail=outcome.text
            )
        except DatabaseError as error:
            logger.warning(
                "storing the health of %s: %s; the next check tries again", watched.row.name, error
            )
            return True
        watched.stored_state = state
        watched.stored_at = now
        return still_running
