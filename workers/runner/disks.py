"""Kills allocations that exceed their disk limit."""

import logging
from collections.abc import Mapping
from functools import partial

from deployments.models import Allocation
from deployments.rules.limits import choose_overusers_to_stop, compute_overuse, describe_overuse_stop
from node.machines.rules.ledger import LedgerView
from node.machines.rules.quantities import format_byte_size
from node.machines.services.ledger import ledger
from node.models import Node
from workers.executors.base import Cause, ExecutorError
from workers.runner.request import get_allocation_executor
from workers.volumes.limits import (
    compute_allocation_limits,
    find_largest_disk_use,
    is_near_limit,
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
    """Kill an allocation that exceeds its disk limit, or warn if it is close. Return the bytes it still uses.

    `in_volumes` is the number of bytes that it has added to its volumes.
    """
    granted = compute_allocation_limits(allocation).disk_bytes
    try:
        used = measure_disk(allocation, in_volumes)
        if not is_near_limit(used, granted):
            return used
        find_location = partial(
            find_largest_disk_use, allocation, get_allocation_executor(allocation), used - in_volumes
        )
        if used <= granted:
            if not allocation.parsed_spec.resources.uses_free_disk:  # `free_disk` knows their limit
                warn_near_disk_limit(allocation, used, granted, place=find_location)
            return used
        volume_note = f" ({format_byte_size(in_volumes)} of that to its volumes)" if in_volumes else ""
        detail = (
            f"wrote {format_byte_size(used, up=True)}{volume_note}, and its limit is {format_byte_size(granted)}; "
            f"most of it is in {find_location()}"
        )
        _kill_for_disk(allocation, detail)
    except ExecutorError as error:
        logger.warning("measuring %s: %s", allocation.execution_id, error.detail)
    return 0


def evict_for_disk_pressure(node: Node, used: Mapping[Allocation, int]) -> None:
    """Kill allocations if their total disk use exceeds the offer, those furthest over their reservation first.

    `used`: the bytes that each running allocation uses.
    """
    reserved = {allocation: allocation.resources.disk_bytes for allocation in used}
    if not compute_overuse(used, reserved):
        return  # reservations always fit, so skip the ledger query
    view = ledger(node)
    for allocation in choose_overusers_to_stop(used, reserved, compute_offered_disk(view)):
        summary = f"filled the {format_byte_size(view.onboarded.disk_bytes)} of disk"
        try:
            _kill_for_disk(allocation, describe_overuse_stop(summary, used[allocation], reserved[allocation]))
        except ExecutorError as error:
            logger.warning("ending %s: %s", allocation.execution_id, error.detail)


def _kill_for_disk(allocation: Allocation, detail: str) -> None:
    get_allocation_executor(allocation).kill(allocation.execution_id, Cause.DISK_LIMIT, detail)
