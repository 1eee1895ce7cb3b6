"""Measures containers and sandboxes that are kept after they exit, so that the ledger counts their disk use."""

from collections.abc import Mapping
from datetime import datetime

from deployments.allocations.services.kept_containers import list_kept_containers
from deployments.models import Allocation
from node.machines.services.disk_usage import delete_kept_container_rows
from node.models import KeptContainer, Node
from workers.executors.base import ExecutionState, Executor, Runtime


def measure_if_kept(allocation: Allocation, executor: Executor) -> None:
    """Record the size of an ended execution that may be kept.

    Call this before releasing its reservation, or its disk space would briefly count as free.
    """
    if (
        _can_be_kept(allocation)
        and executor.inspect(allocation.execution_id).state is not ExecutionState.GONE
    ):
        _measure(allocation, executor, allocation.execution_id)


def remove_unless_kept(allocation: Allocation, executor: Runtime) -> None:
    """Remove the execution of an attempt whose end is recorded, unless it is kept."""
    if not _can_be_kept(allocation):
        executor.remove(allocation.execution_id)
    elif not list_kept_containers().filter(pk=allocation.pk).exists():
        executor.remove(allocation.execution_id)
        delete_kept_container_rows(
            KeptContainer.objects.filter(node=allocation.node_id, allocation_id=allocation.pk)
        )


def reconcile_kept_containers(
    node: Node, executor: Executor, execution_ids: Mapping[str, str], listed_at: datetime
) -> None:
    """Update the KeptContainer rows to match the executor's listing from `listed_at`.

    `execution_ids` maps allocation ids to execution ids. The rows differ if a container was removed by hand, or
    could not be measured when it exited.
    """
    # A row written after the listing is not stale, although the listing lacks its container.
    rows = KeptContainer.objects.filter(node=node, executor=executor.name)
    delete_kept_container_rows(
        rows.filter(measured_at__lt=listed_at).exclude(allocation_id__in=list(execution_ids))
    )
    for key in execution_ids.keys() - set(rows.values_list("allocation_id", flat=True)):
        _measure(Allocation.objects.defer("spec").get(pk=key), executor, execution_ids[key])


def _can_be_kept(allocation: Allocation) -> bool:
    return bool(allocation.workload.keep_container or allocation.held_bytes)


def _measure(allocation: Allocation, executor: Runtime, execution_id: str) -> None:
    row = KeptContainer(
        node_id=allocation.node_id,
        allocation_id=allocation.pk,
        owner_id=allocation.owner_id,
        deployment_id=allocation.deployment_id,
        executor=executor.name,
        size_bytes=executor.measure_disk_usage(execution_id),
    )
    # One statement: on SQLite, all other instances that stop wait while this one writes.
    KeptContainer.objects.bulk_create(
        [row],
        update_conflicts=True,
        unique_fields=["allocation_id", "node"],
        update_fields=["owner", "deployment_id", "executor", "size_bytes", "measured_at"],
    )
