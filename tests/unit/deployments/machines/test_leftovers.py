"""A ledger that disagrees with the allocations is mended, both ways; what is young or of another node is left alone."""

from datetime import timedelta

import pytest
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from deployments.engine.advance import deployment_advance
from deployments.machines.reconciliation import repair_ledger
from deployments.models import Allocation, Deployment
from node.models import Node, NodeEvent, PortReservation, Reservation
from node.statements import StrayReservationFreed
from tests.support.deployments import factories

pytestmark = pytest.mark.django_db


def running(node: Node) -> Allocation:
    tree = factories.make_ensemble({"one": factories.make_allocation("service")})
    tree["nodes"]["here"]["peer"] = node.peer_id
    deployment = factories.submit_ensemble(node, factories.make_owner(), tree)
    deployment_advance(deployment.pk)
    row = deployment.allocations.get()
    factories.started(row)
    deployment_advance(deployment.pk)
    row.refresh_from_db()
    return row


def aged() -> None:
    """Let everything have happened two sweeps ago."""
    then = timezone.now() - timedelta(seconds=2 * NUMBERS.sweep_idle_s)
    Reservation.objects.update(created_at=then)
    PortReservation.objects.update(created_at=then)
    Allocation.objects.update(started_at=then)


def test_consistent_ledger_is_left_unchanged() -> None:
    node = factories.make_node()
    running(node)
    aged()
    assert repair_ledger(node, timezone.now()) == []
    assert Reservation.objects.count() == 1
    assert not NodeEvent.objects.exists()


def test_orphaned_reservations_and_ports_are_freed_once_they_are_old() -> None:
    node, other = factories.make_node(), factories.make_node()
    row, foreign = running(node), running(other)
    PortReservation.objects.create(node=node, port=20_000, allocation_id=row.pk)
    PortReservation.objects.create(node=other, port=20_000, allocation_id=foreign.pk)
    Deployment.objects.all().update(status="Completed")
    Allocation.objects.all().update(status="terminated")
    assert repair_ledger(node, timezone.now()) == []
    aged()
    said = repair_ledger(node, timezone.now())
    assert said == [StrayReservationFreed(row.pk)]
    assert [line.allocation_id for line in Reservation.objects.all()] == [foreign.pk]
    assert [port.allocation_id for port in PortReservation.objects.all()] == [foreign.pk]
    assert [event.statement for event in NodeEvent.objects.filter(node=node)] == said
    assert repair_ledger(node, timezone.now()) == []


def test_missing_reservation_of_a_running_allocation_is_recreated() -> None:
    node = factories.make_node()
    row = running(node)
    before = Reservation.objects.values("cpu_centicores", "ram_bytes", "disk_bytes", "state", "owner").get()
    aged()
    Reservation.objects.all().delete()
    assert len(repair_ledger(node, timezone.now())) == 1
    assert (
        Reservation.objects.values("cpu_centicores", "ram_bytes", "disk_bytes", "state", "owner").get()
        == before
    )
    assert Reservation.objects.get().allocation_id == row.pk
    assert repair_ledger(node, timezone.now()) == []
