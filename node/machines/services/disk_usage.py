"""Accounts for the disk space of kept containers and sandboxes, and of the results and logs of other sites."""

from typing import Final
from uuid import UUID

from django.db.models import BigIntegerField, F, OuterRef, QuerySet, Subquery, Sum
from django.db.models.functions import Coalesce
from django.utils import timezone

from node.machines.signals import capacity_freed
from node.models import GuestOutput, KeptContainer, Node, Reservation
from node.pages.live import publish_live_update
from node.wake import enqueue_on_commit, format_node_queue

REMOVE_UNWANTED: Final = "workers.tasks.execute.remove_unwanted"

OUTPUT_BYTES = F("results_bytes") + F("log_bytes")


def list_counted_kept_containers() -> QuerySet[KeptContainer]:
    """Return the kept containers whose disk space no reservation covers."""
    reservations = Reservation.objects.exclude(expires_at__lte=timezone.now())
    return KeptContainer.objects.exclude(allocation_id__in=reservations.values("allocation_id"))


def sum_kept_container_bytes(node: Node, **filters: object) -> int:
    """Return the bytes in the node's kept containers, or in those that the lookups `filters` choose."""
    return (
        list_counted_kept_containers().filter(node=node, **filters).aggregate(held=Sum("size_bytes"))["held"]
        or 0
    )


def build_kept_size_expression() -> Coalesce:
    """Return the expression that gives each row of a query of allocations the bytes of its kept container."""
    rows = list_counted_kept_containers().filter(allocation_id=OuterRef("pk"), node=OuterRef("node"))
    return Coalesce(Subquery(rows.values("size_bytes")), 0, output_field=BigIntegerField())


def delete_kept_container_rows(rows: QuerySet[KeptContainer]) -> set[UUID]:
    """Delete these rows, and wake the deployments that wait for their disk space. Return the nodes that had any."""
    nodes = set(rows.values_list("node_id", flat=True))
    if nodes:
        rows.delete()
    for node_id in nodes:
        publish_live_update(f"node.{node_id}")
        capacity_freed.send(sender=None, node_id=node_id)
    return nodes


def remove_kept_containers(**filters: object) -> None:
    """Queue the removal of the matching containers. Call this in the transaction that stops keeping them."""
    for node_id in delete_kept_container_rows(KeptContainer.objects.filter(**filters)):
        enqueue_on_commit(REMOVE_UNWANTED, queue=format_node_queue(node_id))


def sum_guest_output_bytes(node: Node, **filters: object) -> int:
    """Return the bytes of the guests' results and logs on a node, or of those that the lookups `filters` choose."""
    return GuestOutput.objects.filter(node=node, **filters).aggregate(size=Sum(OUTPUT_BYTES))["size"] or 0


def record_guest_output(
    node: Node, deployment_id: str, owner_id: int, *, results_bytes: int, log_bytes: int
) -> None:
    """Store the measured size of a deployment's results and logs, if it has changed."""
    sizes = {"results_bytes": results_bytes, "log_bytes": log_bytes}
    row, created = GuestOutput.objects.get_or_create(
        node=node, deployment_id=deployment_id, defaults={"owner_id": owner_id, **sizes}
    )
    has_changed = (row.results_bytes, row.log_bytes) != (results_bytes, log_bytes)
    if has_changed:
        GuestOutput.objects.filter(pk=row.pk).update(**sizes)
    if created or has_changed:
        publish_live_update(f"node.{node.pk}")
    if results_bytes + log_bytes < row.results_bytes + row.log_bytes:
        capacity_freed.send(sender=None, node_id=node.pk)


def delete_guest_output_rows(rows: QuerySet[GuestOutput]) -> None:
    """Delete the rows of outputs that are gone, and wake the deployments that wait for their disk space."""
    node_ids = set(rows.values_list("node_id", flat=True))
    if node_ids:
        rows.delete()
    for node_id in node_ids:
        publish_live_update(f"node.{node_id}")
        capacity_freed.send(sender=None, node_id=node_id)
