"""Makes the names and fronts on this node what the rows say, and takes leaving instances out of service.

`arrange` compares and never asks what has happened, so whoever changes a row calls it, and the periodic comparison
mends what a killed worker or a restarted engine has left.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Collection

from django.conf import settings

from capabilities.rules.numbers import NUMBERS
from deployments.allocation.services.lifecycle import renew
from deployments.allocation.services.names import WITH_NAMES, changing, hands_over, layout_on
from deployments.models import Allocation
from node.selectors import local_ids
from workers.runner.request import executor_of
from workers.executors.base import ExecutorError
from workers.executors.docker.network import locked
from workers.executors.registry import executors
from workers.firewall.orders import guard
from workers.subnet import joining

logger = logging.getLogger(__name__)


def arrange(deployment_id: str, *, ready: Collection[str] = ()) -> None:
    """Arrange the names of a deployment. The instances `ready` are about to count as up. Raise ExecutorError."""
    node_id, did = local_ids()
    if executor := executors(did).get(changing(deployment_id, node_id) or ""):
        # The rows are read in turn, or an older reading could undo a newer one. Deployments share 16 locks.
        with locked(settings.DMS_HOME.path("run", f"names-{deployment_id[:1]}.lock")):
            layout = layout_on(node_id, deployment_id, ready)
            if layout.fronts:  # a front may be the first in a new network
                guard(executor, deployment_id)
            executor.arrange(deployment_id, layout)
    joining.follow(deployment_id)


def arranged(deployment_id: str) -> None:
    """Do the same, and leave a fault to the next comparison."""
    try:
        arrange(deployment_id)
    except ExecutorError as error:
        logger.warning("arranging the names of %s: %s; trying again later", deployment_id, error.detail)


def follow(allocation: Allocation) -> None:
    """Arrange the names after the start or the end of an instance. A launch without fronts or ports changes none."""
    launched = allocation.deployment.running_at is not None
    if allocation.executor in WITH_NAMES and (launched or allocation.ports or allocation.workload.fronted):
        arranged(allocation.deployment_id)
    elif allocation.executor in WITH_NAMES:
        joining.follow(allocation.deployment_id)


def hand_over(allocation: Allocation) -> bool:
    """Lead new connections past a claimed instance that is about to stop, and let it finish the open ones.

    Return False if no other instance goes on with its work.
    """
    if not hands_over(allocation):
        return False
    last = time.monotonic()

    def alive() -> None:
        nonlocal last
        if time.monotonic() - last > 1:
            last = time.monotonic()
            renew(allocation, "finishing its connections")

    follow(allocation)
    try:
        executor_of(allocation).drain(allocation.execution_id, NUMBERS.allocation_drain_s, alive)
    except ExecutorError as error:
        logger.warning("draining %s: %s; it is stopped all the same", allocation.pk, error.detail)
    return True
