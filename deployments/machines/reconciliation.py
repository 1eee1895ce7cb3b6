"""Repairs of the ledger and the reserved ports where they do not match the allocations."""

from datetime import datetime, timedelta

from django.db import transaction

from capabilities.config.numbers import NUMBERS
from capabilities.rules.statements import Statement
from deployments.bids.services.bid_terms import PREFIX
from deployments.models import Allocation
from deployments.rules import states
from node.machines.services import ledger
from node.machines.services.hardware import record_node_event
from node.models import Node, PortReservation, Reservation
from node.statements import ReservationRestored, StrayReservationFreed


def repair_ledger(node: Node, now: datetime) -> list[Statement]:
    """Free ledger lines and ports of ended allocations, and add the missing lines of running ones.

    Return the repairs; each is also an event of the node. Lines younger than a minute are left alone,
    because another process may be working on them.
    """
    old = now - timedelta(seconds=NUMBERS.sweep_idle_s)
    # Lines that are reserved for a bid have no allocation, and expire by themselves.
    kept = Reservation.objects.filter(allocation_id__startswith=PREFIX, expires_at__gt=now)
    alive = Allocation.objects.filter(node=node).exclude(status__in=states.ALLOCATION_TERMINAL)
    stray: set[str] = set()
    for rows in (Reservation.objects, PortReservation.objects):
        gone = rows.filter(node=node, created_at__lt=old).exclude(allocation_id__in=alive.values("pk"))
        gone = gone.exclude(allocation_id__in=kept.values("allocation_id"))
        stray |= set(gone.values_list("allocation_id", flat=True))
    if stray:
        ledger.release_reservations(stray)
    repairs: list[Statement] = [StrayReservationFreed(key) for key in sorted(stray)]
    counted = Reservation.objects.filter(node=node).values("allocation_id")
    uncounted = alive.filter(status=Allocation.Status.RUNNING, started_at__lt=old).exclude(pk__in=counted)
    for allocation in uncounted:
        _restore_reservation(node, allocation)
        repairs.append(ReservationRestored(allocation.pk))
    for repair in repairs:
        record_node_event(node, "ledger", repair)
    return repairs


def _restore_reservation(node: Node, allocation: Allocation) -> None:
    granted = allocation.resources
    with transaction.atomic():
        Reservation.objects.get_or_create(
            allocation_id=allocation.pk,
            defaults={
                "node": node,
                "owner_id": allocation.owner_id,
                "deployment_id": allocation.deployment_id,
                "state": Reservation.State.ALLOCATED,
                "cpu_centicores": granted.cpu_centicores,
                "ram_bytes": granted.ram_bytes,
                "disk_bytes": granted.disk_bytes,
                "gpus": [gpu.document() for gpu in granted.gpus],
            },
        )
