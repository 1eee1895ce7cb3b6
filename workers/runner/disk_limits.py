"""Enforces the disk limits of allocations: warns jobs near a limit, and ends those beyond one."""

import logging
import re
import threading
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Final
from uuid import UUID

from django.core.cache import cache

from capabilities.config.numbers import NUMBERS
from deployments.allocations.rules.assignments import resolve_stop_timeout_s
from deployments.models import Allocation
from deployments.results.versions import measure_newest_version
from deployments.rules.limits import (
    DiskPool,
    DiskUse,
    add_cache_to_uses,
    choose_jobs_to_stop,
    choose_overusers_to_stop,
    compute_overuse,
    describe_exhausted_pool,
    describe_overuse_stop,
    estimate_disk_limit,
    find_emptiest_pool,
)
from node.machines.rules.ledger import LedgerView
from node.machines.rules.quantities import format_byte_size
from node.machines.services.ledger import ledger
from node.models import Node, Volume
from node.profile.rules.preferences import get_guest_grace_s
from node.volumes.rules import compute_settled_bytes
from node.volumes.services import list_caches
from workers.caches.maintenance import maintain_caches
from workers.caches.projects import reclaim_project_space
from workers.caches.services import get_overfull_marker
from workers.executors.base import Cause, Executor, ExecutorError
from workers.executors.commands import CommandTimeoutError
from workers.results.changes import load_uploaded_entries
from workers.results.snapshot_folders import reclaim_snapshot_space
from workers.runner.request import get_allocation_executor
from workers.volumes.limits import (
    compute_allocation_limits,
    find_largest_disk_use,
    is_near_limit,
    measure_disk_pools,
    measure_real_disk,
    warn_near_disk_limit,
)

logger = logging.getLogger(__name__)
MEASUREMENT_KEPT_S: Final = 86_400
DU_OUTPUT_MAX_BYTES: Final = 64 << 10
_DU_TOTAL: Final = re.compile(rb"^([0-9]{1,15})\ttotal$", re.MULTILINE)
# The nodes whose last check has decided nothing. Two in a row never do, because a job could make its cache shrink.
_postponed_nodes: set[UUID] = set()


def enforce_free_disk(node: Node, used: Mapping[Allocation, int]) -> set[Allocation]:
    """End the jobs for which no space is left, and return them. `used` has the bytes of each running allocation."""
    uses = {allocation: _measure_use(allocation, used_bytes) for allocation, used_bytes in used.items()}
    caches = list(list_caches().filter(node=node).exclude(charges={})) if uses else []
    for cache_row in caches:
        sharers = [allocation for allocation in uses if allocation.pk in cache_row.charges]
        charged = add_cache_to_uses(cache_row.used_bytes, [uses[allocation] for allocation in sharers])
        uses.update(zip(sharers, charged, strict=True))
    ending = _end_jobs_without_space(node, uses, caches)
    return ending | _interrupt_for_clearing(caches, uses.keys() - ending)


def _end_jobs_without_space(
    node: Node, uses: Mapping[Allocation, DiskUse], caches: Sequence[Volume]
) -> set[Allocation]:
    jobs = {
        allocation: use
        for allocation, use in uses.items()
        if use.uses_free_disk and is_near_limit(use.used_bytes, use.reserved_bytes)
    }
    if not jobs:
        return set()  # a reservation is always available, so skip the queries
    disk = measure_real_disk()
    pools = measure_disk_pools(node, uses, disk)
    # Running jobs matter more than unused caches, and than snapshots of their results.
    for reclaim_space in (
        partial(maintain_caches, node, -pools[0].left_bytes),
        partial(_reclaim_snapshots, uses),
    ):
        if choose_jobs_to_stop(uses.values(), pools) and reclaim_space():
            disk = measure_real_disk()
            pools = measure_disk_pools(node, uses, disk)
    may_postpone = node.pk not in _postponed_nodes
    _postponed_nodes.discard(node.pk)
    if may_postpone and choose_jobs_to_stop(uses.values(), pools) and reclaim_project_space(node, caches):
        _postponed_nodes.add(node.pk)
        return set()  # `uses` still includes that space, so the next check decides
    exhausted = {
        use: pool
        for use, pool in choose_jobs_to_stop(uses.values(), pools).items()
        if not _mark_cache_if_overfull(use, pool, caches)
    }
    for allocation, use in jobs.items():
        if use in exhausted:
            # A new checkpoint is written beside the old one, and then the results are copied.
            can_save = disk.free_bytes - 2 * use.results_bytes > disk.reserve_bytes // 2
            detail = describe_exhausted_pool(use, exhausted[use])
            _end_job(allocation, Cause.DISK_LIMIT, detail, can_save=can_save)
        else:
            pool = find_emptiest_pool(use, pools)
            limit_bytes = estimate_disk_limit(use, pool)
            warn_near_disk_limit(allocation, use.used_bytes, limit_bytes, limited_by=pool.name)
    return {allocation for allocation, use in jobs.items() if use in exhausted}


def _reclaim_snapshots(allocations: Collection[Allocation]) -> int:
    return sum(map(reclaim_snapshot_space, allocations))


def _mark_cache_if_overfull(use: DiskUse, pool: DiskPool, caches: Sequence[Volume]) -> bool:
    """Mark a job's cache for clearing if the files of earlier jobs take the space that it lacks."""
    for cache_row in caches:
        earlier_bytes = compute_settled_bytes(cache_row.used_bytes, cache_row.charges)
        if use.allocation_id in cache_row.charges and pool.left_bytes + earlier_bytes >= 0:
            with suppress(OSError):  # the disk is too full even for this
                get_overfull_marker(cache_row.folder).touch()
                return True
    return False


def _interrupt_for_clearing(caches: Sequence[Volume], running: Collection[Allocation]) -> set[Allocation]:
    """Interrupt the jobs whose cache is marked for clearing, and return them. They restart by themselves."""
    interrupted = set()
    for cache_row in caches:
        if get_overfull_marker(cache_row.folder).exists():
            detail = f"no space is left beside its cache of {format_byte_size(cache_row.used_bytes)}, which is cleared"
            disk = measure_real_disk()
            for job in (allocation for allocation in running if allocation.pk in cache_row.charges):
                _end_job(job, Cause.CACHE_FULL, detail, can_save=not disk.is_short)
                interrupted.add(job)
    return interrupted


def _measure_use(allocation: Allocation, used_bytes: int) -> DiskUse:
    """Return the disk of an allocation. Its results are only measured if it may need more than its reservation."""
    spec, reserved_bytes = allocation.parsed_spec, allocation.resources.disk_bytes
    uses_free_disk = spec.resources.uses_free_disk
    if not (uses_free_disk and is_near_limit(used_bytes, reserved_bytes)):
        return DiskUse(allocation.pk, reserved_bytes, used_bytes, uses_free_disk)
    return DiskUse(
        allocation.pk,
        reserved_bytes,
        used_bytes,
        uses_free_disk,
        results_bytes=_estimate_results(allocation, used_bytes) if spec.results else 0,
        stored_bytes=measure_newest_version(allocation),
    )


def _estimate_results(allocation: Allocation, used_bytes: int) -> int:
    """Return the size of the results.

    A measurement may time out on a busy machine, which must not end the job. Then only what it has written since the
    last measurement counts as further results.
    """
    key = f"other-than-results:{allocation.execution_id}"
    if (results_bytes := measure_results(allocation)) is None:
        other_bytes: int = cache.get(key, 0)
        return max(0, used_bytes - other_bytes)
    cache.set(key, used_bytes - results_bytes, MEASUREMENT_KEPT_S)
    return results_bytes


def measure_results(allocation: Allocation) -> int | None:
    """Return the size of the results of a running allocation, or None if `du` does not work in it.

    Only root can read a container's files from outside, and the engine reports no sizes of folders.
    """
    argv = ["du", "-skcxH", "--", *allocation.parsed_spec.results]
    try:
        _, output = get_allocation_executor(allocation).run_inside(
            allocation.execution_id, argv, timeout_s=NUMBERS.results_measure_s, max_bytes=DU_OUTPUT_MAX_BYTES
        )
    except ExecutorError, CommandTimeoutError:
        return None
    # A path that does not exist yet gives an error, which may come before or after the total.
    total = _DU_TOTAL.search(output)
    if total is None:
        return None
    # In the folder of `keep_changes`, `du` also counts the upload, which is mostly unchanged.
    uploaded = load_uploaded_entries(allocation, allocation.parsed_spec.keep_changes)
    return max(0, (int(total[1]) << 10) - sum(entry.size for entry in uploaded.values()))


def _end_job(allocation: Allocation, cause: Cause, detail: str, *, can_save: bool) -> None:
    """Ask a job to save and end. Kill it if that would take too much of the owner's reserve, also at a later check."""
    executor = get_allocation_executor(allocation)
    try:
        if not can_save:
            executor.kill(allocation.execution_id, cause, detail)
        elif executor.remember_cause(allocation.execution_id, cause, detail):
            grace_s = resolve_stop_timeout_s(allocation.parsed_spec)
            if allocation.owner.is_guest:
                grace_s = min(grace_s, get_guest_grace_s(allocation.node.preferences))
            # The checks must go on while it saves.
            arguments = (executor, allocation.execution_id, grace_s)
            threading.Thread(target=_stop_execution, args=arguments, name="disk-stop", daemon=True).start()
    except ExecutorError as error:
        logger.warning("ending %s: %s", allocation.execution_id, error.detail)


def _stop_execution(executor: Executor, execution_id: str, grace_s: float) -> None:
    try:
        executor.stop(execution_id, grace_s)
    except ExecutorError as error:
        logger.warning("stopping %s: %s", execution_id, error.detail)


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
            if not allocation.parsed_spec.resources.uses_free_disk:  # `enforce_free_disk` knows their limit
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
