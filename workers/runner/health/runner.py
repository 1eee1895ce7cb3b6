"""Schedules the health checks of this node's allocations in one thread, and stores their results.

The thread remembers the health of each allocation and writes changes to the database. A restarted worker continues from
there. If the database cannot be read, no check is made until its rows have been read again.
"""

from __future__ import annotations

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
from deployments.engine.advance import deployment_advance
from deployments.lifecycle.allocation.rules import health
from deployments.lifecycle.allocation.services.health import (
    MonitoredAttempt,
    list_monitored_attempts,
    load_health_check_specs,
    record_health_result,
)
from deployments.rules.states import HealthState
from deployments.spec.ensemble.model import HealthcheckSpec
from deployments.storage.secret.rules.masking import SecretMasks
from deployments.storage.secret.services import load_masks_by_allocation
from workers.executors.base import Cause, ExecutionState, Executor, ExecutorError
from workers.executors.docker.hooks.backup_pause import was_paused_since
from workers.runner.health.checks import HealthCheckResult, HealthCheckTarget, run_health_check
from workers.runtime.threads import Work, run_in_thread

logger = logging.getLogger(__name__)
Key = tuple[str, int]


class HealthWakeup:
    """Wakes the runner when rows have changed or a check has ended."""

    def __init__(self) -> None:
        self.event = threading.Event()
        self.news = True

    def request_reload(self) -> None:
        """Make the runner read the rows again at once."""
        self.news = True
        self.event.set()


HEALTH_WAKEUP = HealthWakeup()


@dataclass(slots=True)
class WatchedAttempt:
    """One attempt of an allocation with a health check. While `busy`, only the thread that checks it may change it."""

    row: MonitoredAttempt
    asked: HealthCheckTarget
    plan: health.HealthCheckPolicy
    health: health.HealthProgress
    due_at: float
    busy: bool = False
    address: str = ""
    address_until: float = 0.0
    good: bool | None = None
    noted: tuple[str, int, bool | None] | None = None
    noted_at: float = 0.0
    covers: SecretMasks = SecretMasks()


class HealthCheckRunner:
    """Checks the allocations on one node. `begin` gives a check its thread, and `clock` must be monotonic."""

    def __init__(
        self,
        node_id: UUID,
        node_executors: Mapping[str, Executor],
        *,
        begin: Callable[[str, Work], None] = run_in_thread,
        alarm: HealthWakeup = HEALTH_WAKEUP,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self._alarm = alarm
        self._node_id = node_id
        self._executors = node_executors
        self._begin_check = begin
        self._clock = clock
        self._watched: dict[Key, WatchedAttempt] = {}
        self._rows_at = float("-inf")

    def run(self, stop: threading.Event) -> None:
        """Make the checks that are due, until `stop`."""
        while not stop.is_set():
            try:
                close_old_connections()
                pause = self.dispatch_due_checks()
            except Exception:  # without the database: the next turn reads the rows again before any check
                logger.exception("health checks; trying again")
                pause = NUMBERS.health_rows_s
            self._alarm.event.wait(pause)
        close_old_connections()

    def dispatch_due_checks(self) -> float:
        """Hand the due checks to the threads, and return the seconds until the next one is due."""
        now = self._clock()
        self._alarm.event.clear()
        if self._alarm.news or now - self._rows_at >= self._get_reload_interval():
            self._alarm.news = False
            self._reload_rows(now)
            self._rows_at = now
        busy = Counter(watched.row.owner_id for watched in self._watched.values() if watched.busy)
        following = self._rows_at + self._get_reload_interval()
        for key, watched in sorted(self._watched.items(), key=lambda item: item[1].due_at):
            if watched.busy:
                continue
            if watched.due_at > now:
                following = min(following, watched.due_at)
                break
            if busy.total() >= NUMBERS.health_checks_at_once:
                break  # the end of a check wakes the runner
            if busy[watched.row.owner_id] >= NUMBERS.health_checks_of_owner_at_once:
                continue
            watched.busy = True
            try:
                self._begin_check("check", functools.partial(self._check_and_react, key, watched))
            except RuntimeError:  # the machine has no thread left: the next turn tries again
                watched.busy = False
                break
            busy[watched.row.owner_id] += 1
        return max(0.02, following - self._clock())

    def _get_reload_interval(self) -> float:
        return NUMBERS.health_rows_s if self._watched else NUMBERS.health_rows_idle_s

    def _reload_rows(self, now: float) -> None:
        """Read the rows: begin to watch new attempts, and forget those that no longer run."""
        rows = {(row.allocation_id, row.attempt): row for row in list_monitored_attempts(self._node_id)}
        self._watched = {key: watched for key, watched in self._watched.items() if key in rows}
        fresh = [key for key in rows if key not in self._watched]
        if not fresh:
            return
        names = [key[0] for key in fresh]
        specs, covers = load_health_check_specs(names), load_masks_by_allocation(names)
        for key in fresh:
            if (spec := specs.get(key[0])) and rows[key].executor in self._executors:
                self._watched[key] = self._start_watching(rows[key], spec, now)
                self._watched[key].covers = covers.get(key[0], SecretMasks())

    def _start_watching(self, row: MonitoredAttempt, spec: HealthcheckSpec, now: float) -> WatchedAttempt:
        plan = health.HealthCheckPolicy.from_spec(spec)
        age = max(0.0, (timezone.now() - row.started_at).total_seconds()) if row.started_at else 0.0
        initial = health.build_initial_health(plan, now - age, state=row.health, failures=row.failures)
        due = health.compute_first_check_at(initial, plan, now=now, name=row.allocation_id)
        return WatchedAttempt(
            row, HealthCheckTarget(row.execution_id, row.name, row.dns_name, spec), plan, initial, due
        )

    def _check_and_react(self, key: Key, watched: WatchedAttempt) -> None:
        """Check one allocation and handle the result. This runs in a thread of its own."""
        began = self._clock()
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
            outcome = replace(outcome, text=watched.covers.mask_text(outcome.text))
            now = self._clock()
            before = watched.health
            if outcome.good is not None:
                watched.health = health.apply_check_result(before, watched.plan, good=outcome.good, at=now)
            watched.good = outcome.good
            still_running = self._record_result(watched, outcome, now)
            if (
                still_running
                and watched.plan.ends
                and watched.health.state == HealthState.UNHEALTHY
                and outcome.good is False
            ):
                count = watched.health.failures
                detail = f"{count} failure{'s' if count > 1 else ''} in a row; {outcome.text}"
                executor.kill(watched.row.execution_id, Cause.UNHEALTHY, detail)
            if watched.health.state != before.state:
                deployment_advance(watched.row.deployment_id)
        except ExecutorError as error:
            logger.warning("ending unhealthy %s: %s; the next check tries again", key[0], error.detail)
        finally:
            watched.due_at = health.compute_next_check_at(
                watched.health, watched.plan, started_at=began, finished_at=self._clock()
            )
            watched.busy = False
            self._alarm.event.set()

    def _run_check(self, watched: WatchedAttempt, executor: Executor) -> HealthCheckResult:
        if watched.asked.spec.type != "command" and self._clock() >= watched.address_until:
            try:
                execution = executor.inspect(watched.row.execution_id)
            except ExecutorError as error:
                return HealthCheckResult(None, f"not checked: {error.detail}")
            if execution.state is not ExecutionState.RUNNING:
                return HealthCheckResult(None, "not checked: the allocation does not run")
            watched.address = execution.priv_addr
            watched.address_until = self._clock() + NUMBERS.health_address_kept_s
        outcome = run_health_check(watched.asked, executor, watched.address, timeout_s=watched.plan.timeout_s)
        if not outcome.good:
            watched.address_until = 0.0
        return outcome

    def _record_result(self, watched: WatchedAttempt, outcome: HealthCheckResult, now: float) -> bool:
        """Store a changed result at once, and an unchanged one from time to time.

        Return False when the attempt has ended or must stop.
        """
        state = (watched.health.state, watched.health.failures, watched.good)
        interval_s = NUMBERS.health_noted_s if watched.good else NUMBERS.health_noted_bad_s
        if state == watched.noted and now - watched.noted_at < interval_s:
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
        watched.noted, watched.noted_at = state, now
        return still_running
