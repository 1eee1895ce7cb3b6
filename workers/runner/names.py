"""Makes the names and load balancers on this node what the rows say, and takes leaving instances out of service.

`sync_names` compares and never asks what has happened, so whoever changes a row calls it, and the periodic comparison
mends what a killed worker or a restarted engine has left.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Collection, Iterator
from contextlib import contextmanager, suppress

from django.conf import settings

from capabilities.config.numbers import NUMBERS
from deployments.lifecycle.allocation.services.names import (
    EXECUTORS_WITH_NAMES,
    find_layout_executor,
    has_running_substitute,
    load_name_layout,
    resolve_drain_period_s,
)
from deployments.models import Allocation
from node.selectors import get_local_node_ids
from node.workers.locks import hold_file_lock
from workers.executors.base import ExecutorError
from workers.executors.registry import get_executors
from workers.network import membership_sync
from workers.network.firewall.egress import apply_deployment_egress
from workers.runner.job import InstanceWork
from workers.runner.request import get_allocation_executor

logger = logging.getLogger(__name__)


def sync_names(deployment_id: str, *, ready: Collection[str] = ()) -> None:
    """Arrange the names of a deployment. The instances `ready` are about to count as up. Raise ExecutorError."""
    _sync_local_names(deployment_id, ready)
    membership_sync.report_network_changes(deployment_id)


def _sync_local_names(deployment_id: str, ready: Collection[str] = ()) -> None:
    node_id, did = get_local_node_ids()
    if executor := get_executors(did).get(find_layout_executor(deployment_id, node_id) or ""):
        # The rows are read in turn, or an older reading could undo a newer one. Deployments share 16 locks.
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
    """Do the same, and leave a fault to the next comparison."""
    with _log_and_retry_later(deployment_id):
        sync_names(deployment_id)


def sync_instance_names(allocation: Allocation) -> None:
    """Arrange the names after the start or the end of an instance. A plain launch changes none."""
    deployment = allocation.deployment
    if allocation.executor not in EXECUTORS_WITH_NAMES:
        return
    with _log_and_retry_later(deployment.pk):
        if deployment.running_at is not None or allocation.ports or allocation.parsed_spec.is_load_balanced:
            _sync_local_names(deployment.pk)
        if deployment.has_subnet:
            membership_sync.report_network_changes(deployment.pk)


class _DrainCutShortError(Exception):
    """An instance has lost the rest of its `drain_period`."""


def drain_connections(job: InstanceWork) -> bool:
    """Lead new connections past an instance that is about to stop, and let it finish the open ones.

    Return False if no other instance goes on with its work, and it has asked for no time of its own.
    """
    allocation, started_at = job.allocation, time.monotonic()
    chosen_s = resolve_drain_period_s(allocation)
    if not (chosen_s or has_running_substitute(allocation)):
        return False
    # A model may think for long between two parts of an answer, so a chosen time takes no pause for its end.
    within_s, quiet_s = chosen_s or NUMBERS.allocation_drain_s, chosen_s or NUMBERS.allocation_drain_quiet_s
    if chosen_s and not allocation.parsed_spec.drain_s:
        quiet_s = NUMBERS.shrink_drain_quiet_s  # by default, a neighbour's idle connection must not hold it
    checked_at = started_at

    def on_wait() -> None:
        nonlocal checked_at
        job.report_progress("finishing its connections" if time.monotonic() - started_at > 1 else "")
        if chosen_s and time.monotonic() - checked_at > NUMBERS.sweep_pending_s:
            checked_at = time.monotonic()
            if not resolve_drain_period_s(allocation):
                raise _DrainCutShortError

    sync_instance_names(allocation)
    try:
        with suppress(_DrainCutShortError):
            get_allocation_executor(allocation).drain(allocation.execution_id, within_s, quiet_s, on_wait)
    except ExecutorError as error:
        logger.warning("draining %s: %s; it is stopped all the same", allocation.pk, error.detail)
    job.progress = ""
    return True
