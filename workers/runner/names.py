"""Syncs this node's DNS names and load balancers with the database, and drains instances before they stop.

`sync_names` is idempotent and depends only on the current rows. Call it after changing one. Periodic reconciliation
calls it too, to recover from a killed worker or a restarted engine.
"""

import logging
import time
from collections.abc import Collection, Iterator
from contextlib import contextmanager, suppress

from django.conf import settings

from capabilities.config.numbers import NUMBERS
from capabilities.rules.file_locks import hold_file_lock
from deployments.models import Allocation
from deployments.networks.names import (
    find_layout_executor,
    has_running_substitute,
    load_name_layout,
    resolve_drain_period_s,
)
from deployments.rules.progress import NO_PROGRESS
from node.selectors import get_local_node_ids
from workers.executors.base import ExecutorError
from workers.executors.registry import get_executors
from workers.firewall.watch import apply_deployment_egress
from workers.networks import membership_sync
from workers.runner.action import RunningAction
from workers.runner.request import get_allocation_executor

logger = logging.getLogger(__name__)


def sync_names(deployment_id: str, *, ready: Collection[str] = ()) -> None:
    """Apply a deployment's DNS names, treating the instances in `ready` as up. May raise ExecutorError."""
    _sync_local_names(deployment_id, ready)
    membership_sync.report_network_changes(deployment_id)


def _sync_local_names(deployment_id: str, ready: Collection[str] = ()) -> None:
    node_id, did = get_local_node_ids()
    executor_name = find_layout_executor(deployment_id, node_id) or ""
    if executor := get_executors(did).get(executor_name):
        # Load and apply under one lock, or a stale layout could overwrite a newer one.
        # The first hex digit of the id selects one of 16 lock files.
        with hold_file_lock(settings.DMS_HOME.path("run", f"names-{deployment_id[:1]}.lock")):
            layout = load_name_layout(node_id, deployment_id, ready)
            if layout.balancers:  # a load balancer may be the first in a new network
                apply_deployment_egress(executor, deployment_id)
            executor.apply_layout(deployment_id, layout)


@contextmanager
def _log_and_retry_later(deployment_id: str) -> Iterator[None]:
    try:
        yield
    except ExecutorError as error:
        logger.warning("arranging the names of %s: %s; trying again later", deployment_id, error.detail)


def try_sync_names(deployment_id: str) -> None:
    """Call `sync_names`, but only log an ExecutorError. The next reconciliation retries."""
    with _log_and_retry_later(deployment_id):
        sync_names(deployment_id)


def sync_instance_names(allocation: Allocation) -> None:
    """Sync DNS names after an instance has started or ended, if that can have changed them."""
    deployment = allocation.deployment
    if not allocation.abilities.joins_networks:
        return
    with _log_and_retry_later(deployment.pk):
        if deployment.running_at is not None or allocation.ports or allocation.parsed_spec.is_load_balanced:
            _sync_local_names(deployment.pk)
        if deployment.has_subnet:
            membership_sync.report_network_changes(deployment.pk)


class _DrainCutShortError(Exception):
    """The instance's `drain_period` was revoked during the drain."""


def drain_connections(action: RunningAction) -> bool:
    """Route new connections away from an instance that is about to stop, and wait for the open ones.

    Return False without draining if it has neither a running substitute nor a drain period.
    """
    allocation = action.allocation
    started_at = time.monotonic()
    drain_period_s = resolve_drain_period_s(allocation)
    if not (drain_period_s or has_running_substitute(allocation)):
        return False
    # The drain ends after `timeout_s`, or once the connections have been idle for `quiet_s`.
    timeout_s = drain_period_s or NUMBERS.allocation_drain_s
    if not drain_period_s:
        quiet_s = NUMBERS.allocation_drain_quiet_s
    elif allocation.parsed_spec.drain_s:
        # An explicit period also covers idle connections: a language model may pause for long within a response.
        quiet_s = drain_period_s
    else:
        # With the default period, another service's idle connection must not delay the stop.
        quiet_s = NUMBERS.shrink_drain_quiet_s
    checked_at = started_at

    def on_wait() -> None:
        nonlocal checked_at
        action.report_progress("finishing its connections" if time.monotonic() - started_at > 1 else "")
        if drain_period_s and time.monotonic() - checked_at > NUMBERS.sweep_pending_s:
            checked_at = time.monotonic()
            if not resolve_drain_period_s(allocation):
                raise _DrainCutShortError

    sync_instance_names(allocation)
    try:
        with suppress(_DrainCutShortError):
            get_allocation_executor(allocation).drain(allocation.execution_id, timeout_s, quiet_s, on_wait)
    except ExecutorError as error:
        logger.warning("draining %s: %s; it is stopped all the same", allocation.pk, error.detail)
    action.progress = NO_PROGRESS
    return True
