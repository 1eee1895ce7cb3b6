"""Only its owner can restart or stop a single allocation."""

from typing import Any

import pytest

from capabilities.models import Identity
from capabilities.rules.refusal import Refusal
from deployments.engine.advance import deployment_advance
from deployments.models import Allocation, Deployment
from deployments.rules import states
from node.actors.invocation import invoke
from node.models import Reservation
from tests.support.deployments import factories
from tests.support.deployments.behaviors import BehaviorSite, deploy, site

__all__ = ["site"]
pytestmark = [pytest.mark.ci, pytest.mark.django_db]


def send_command(site: BehaviorSite, identity: Identity, command: str, pk: str) -> dict[str, Any]:
    path = f"/dms/node/allocation/{command}"
    payload = {"ID": pk, "AllocationName": "one"}
    return invoke(identity=identity, path=path, payload=payload, source="rest", node=site.node).wire()


def start_service(site: BehaviorSite) -> Allocation:
    pk = deploy(site, site.alice, type="service")
    deployment_advance(pk)
    row = Allocation.objects.get(deployment=pk)
    factories.started(row)
    assert deployment_advance(pk) == states.RUNNING
    return row


def test_manual_restart_is_a_new_attempt_and_not_a_failure(site: BehaviorSite) -> None:
    row = start_service(site)
    assert send_command(site, site.alice, "restart", row.deployment_id)["OK"]
    row.refresh_from_db()
    assert row.stopping
    factories.report_ended(row, "stopped", None)
    row.refresh_from_db()
    assert (row.status, row.attempt, row.stopping) == ("pending", 2, False)
    assert Reservation.objects.get().state == Reservation.State.ALLOCATED
    second = row.attempts.get(number=2)
    assert second.why == "asked for by alice"
    assert second.scope is None


def test_stop_frees_resources_and_cancels_a_pending_restart(site: BehaviorSite) -> None:
    row = start_service(site)
    send_command(site, site.alice, "restart", row.deployment_id)
    send_command(site, site.alice, "stop", row.deployment_id)
    factories.report_ended(row, "stopped", None)
    row.refresh_from_db()
    assert row.status == "terminated"
    assert not Reservation.objects.exists()
    assert deployment_advance(row.deployment_id) == states.COMPLETED
    assert send_command(site, site.alice, "restart", row.deployment_id)["OK"]
    row.refresh_from_db()
    assert (row.status, row.attempt) == ("pending", 2)


def test_other_user_cannot_stop_an_allocation(site: BehaviorSite) -> None:
    row = start_service(site)
    with pytest.raises(Refusal) as refused:
        send_command(site, site.bob, "stop", row.deployment_id)
    assert refused.value.code == "not_found"
    row.refresh_from_db()
    assert not row.stopping
    assert Deployment.objects.get().status == states.RUNNING
