"""Kept containers as rows: the disk space that ended containers and sandboxes hold while they stay."""

from __future__ import annotations

from typing import Final
from uuid import UUID

from django.db.models import BigIntegerField, OuterRef, QuerySet, Subquery, Sum
from django.db.models.functions import Coalesce
from django.utils import timezone

from node.machine.signals import freed
from node.models import KeptContainer, Node, Reservation
from node.pages.live import changed
from node.wake import node_queue, wake

REMOVE_UNWANTED: Final = "workers.tasks.execute.remove_unwanted"


def kept_counted() -> QuerySet[KeptContainer]:
    """Return the kept containers that count by themselves. While its allocation has a line, that covers the files."""
    lines = Reservation.objects.exclude(expires_at__lte=timezone.now())
    return KeptContainer.objects.exclude(allocation_id__in=lines.values("allocation_id"))


def kept_bytes(node: Node, **only: object) -> int:
    """Return the bytes in the node's kept containers, or in those that the lookups `only` choose."""
    return kept_counted().filter(node=node, **only).aggregate(held=Sum("size_bytes"))["held"] or 0


def kept_size() -> Coalesce:
    """Return the expression that gives each row of a query of allocations the bytes of its kept container."""
    rows = kept_counted().filter(allocation_id=OuterRef("pk"), node=OuterRef("node"))
    return Coalesce(Subquery(rows.values("size_bytes")), 0, output_field=BigIntegerField())


def kept_forget(rows: QuerySet[KeptContainer]) -> set[UUID]:
    """Delete these rows, and wake the deployments that wait for their room. Return the nodes that had any."""
    nodes = set(rows.values_list("node_id", flat=True))
    if nodes:
        rows.delete()
    for node_id in nodes:
        changed(f"node.{node_id}")
        freed.send(sender=None, node_id=node_id)
    return nodes


def kept_drop(**which: object) -> None:
    """Have the containers that the lookups choose removed at once. Call it in the transaction that ends their stay."""
    for node_id in kept_forget(KeptContainer.objects.filter(**which)):
        wake(REMOVE_UNWANTED, queue=node_queue(node_id))
