"""Makes the names and load balancers on this node what the rows say, and takes leaving instances out of service.

`arrange` compares and never asks what has happened, so whoever changes a row calls it, and the periodic comparison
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
from workers.executors.registry import executors
from workers.network import joining
from workers.network.firewall.orders import guard
from workers.runner.job import Job
from workers.runner.request import executor_of

logger = logging.getLogger(__name__)


def arrange(deployment_id: str, *, ready: Collection[str] = ()) -> None:
    """Arrange the names of a deployment. The instances `ready` are about to count as up. Raise ExecutorError."""
    _arrange_here(deployment_id, ready)
    joining.follow(deployment_id)


def _arrange_here(deployment_id: str, ready: Collection[str] = ()) -> None:
    node_id, did = get_local_node_ids()
    if executor := executors(did).get(find_layout_executor(deployment_id, node_id) or ""):
        # The rows are read in turn, or an older reading could undo a newer one. Deployments share 16 locks.
        with hold_file_lock(settings.DMS_HOME.path("run", f"names-{deployment_id[:1]}.lock")):
            layout = load_name_layout(node_id, deployment_id, ready)
            if layout.balancers:  # a load balancer may be the first in a new network
                guard(executor, deployment_id)
            executor.arrange(deployment_id, layout)


@contextmanager
def _or_later(deployment_id: str) -> Iterator[None]:
    try:
        yield
    except ExecutorError as error:
        logger.warning("arranging the names of %s: %s; trying again later", deployment_id, error.detail)


def arranged(deployment_id: str) -> None:
    """Do the same, and leave a fault to the next comparison."""
    with _or_later(deployment_id):
        arrange(deployment_id)


def follow(allocation: Allocation) -> None:
    """Arrange the names after the start or the end of an instance. A plain launch changes none."""
    deployment = allocation.deployment
    if allocation.executor not in EXECUTORS_WITH_NAMES:
        return
    with _or_later(deployment.pk):
        if deployment.running_at is not None or allocation.ports or allocation.parsed_spec.is_load_balanced:
            _arrange_here(deployment.pk)
        if deployment.has_subnet:
            joining.follow(deployment.pk)


class _Hurried(Exception):
    """An instance has lost the rest of its `drain_period`."""


def hand_over(job: Job) -> bool:
    """Lead new connections past an instance that is about to stop, and let it finish the open ones.

    Return False if no other instance goes on with its work, and it has asked for no time of its own.
    """
    allocation, begun = job.allocation, time.monotonic()
    chosen_s = resolve_drain_period_s(allocation)
    if not (chosen_s or has_running_substitute(allocation)):
        return False
    # A model may think for long between two parts of an answer, so a chosen time takes no pause for its end.
    within_s, quiet_s = chosen_s or NUMBERS.allocation_drain_s, chosen_s or NUMBERS.allocation_drain_quiet_s
    if chosen_s and not allocation.parsed_spec.drain_s:
        quiet_s = NUMBERS.shrink_drain_quiet_s  # by default, a neighbour's idle connection must not hold it
    looked_at = begun

    def waiting() -> None:
        nonlocal looked_at
        job.say("finishing its connections" if time.monotonic() - begun > 1 else "")
        if chosen_s and time.monotonic() - looked_at > NUMBERS.sweep_pending_s:
            looked_at = time.monotonic()
            if not resolve_drain_period_s(allocation):
                raise _Hurried

    follow(allocation)
    try:
        with suppress(_Hurried):
            executor_of(allocation).drain(allocation.execution_id, within_s, quiet_s, waiting)
    except ExecutorError as error:
        logger.warning("draining %s: %s; it is stopped all the same", allocation.pk, error.detail)
    job.progress = ""
    return True
