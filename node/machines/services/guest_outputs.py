"""Accounts for the disk space of the results and logs that the work of other sites has stored on a node."""

from django.db.models import F, QuerySet, Sum

from node.machines.signals import capacity_freed
from node.models import GuestOutput, Node
from node.pages.live import publish_live_update

OUTPUT_BYTES = F("results_bytes") + F("log_bytes")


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
