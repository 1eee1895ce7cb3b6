"""Ends the allocations that use more disk than they may."""

from __future__ import annotations

import logging
from collections.abc import Mapping
from functools import partial

from deployments.models import Allocation
from deployments.rules.limits import choose_overusers_to_stop, compute_overuse, describe_overuse_stop
from node.machine.rules.ledger import LedgerView
from node.machine.rules.quantities import format_byte_size
from node.machine.services.ledger import ledger
from node.models import Node
from workers.executors.base import Cause, ExecutorError
from workers.runner.request import get_allocation_executor
from workers.storage.volume.limits import (
    WARNED_AT,
    compute_allocation_limits,
    describe_largest_disk_use,
    warn_near_disk_limit,
)

logger = logging.getLogger(__name__)


def measure_disk(allocation: Allocation, in_volumes: int) -> int:
    """Return the bytes that count against an allocation's disk limit now. Raise ExecutorError."""
    return get_allocation_executor(allocation).measure_disk_usage(allocation.execution_id) + in_volumes


def compute_offered_disk(view: LedgerView) -> int:
    """Return the bytes that the running allocations of a node may use together."""
    return view.onboarded.disk_bytes - view.stored_bytes


def enforce_disk_limit(allocation: Allocation, in_volumes: int = 0) -> int:
    """Kill an allocation that has written more than it may, with the cause `disk_limit`. Warn when it is near.

    `in_volumes` is the number of bytes by which it has made its volumes grow. Return the bytes that it still uses.
    """
    granted = compute_allocation_limits(allocation).disk_bytes
    try:
        used = measure_disk(allocation, in_volumes)
        if used * 100 < granted * WARNED_AT[0]:
            return used
        place = partial(
            describe_largest_disk_use, allocation, get_allocation_executor(allocation), used - in_volumes
        )
        if used <= granted:
            warn_near_disk_limit(allocation, used, granted, place)
            return used
        part = f" ({in_volumes} of them to its volumes)" if in_volumes else ""
        detail = f"wrote {used} bytes{part}, {granted} were granted; most of them are in {place()}"
        _kill_for_disk(allocation, detail)
    except ExecutorError as error:
        logger.warning("measuring %s: %s", allocation.execution_id, error.detail)
    return 0


def evict_for_disk_pressure(node: Node, used: Mapping[Allocation, int]) -> None:
    """End allocations if all together use more disk than the node offers, those furthest over their reservation first.

    `used`: the bytes that each running allocation uses.
    """
    reserved = {holder: holder.resources.disk_bytes for holder in used}
    if not compute_overuse(used, reserved):
        return  # reservations always fit, so this needs no look at the ledger
    view = ledger(node)
    for holder in choose_overusers_to_stop(used, reserved, compute_offered_disk(view)):
        together = f"filled the {format_byte_size(view.onboarded.disk_bytes)} of disk"
        try:
            _kill_for_disk(holder, describe_overuse_stop(together, used[holder], reserved[holder]))
        except ExecutorError as error:
            logger.warning("ending %s: %s", holder.execution_id, error.detail)


def _kill_for_disk(allocation: Allocation, detail: str) -> None:
    get_allocation_executor(allocation).kill(allocation.execution_id, Cause.DISK_LIMIT, detail)
