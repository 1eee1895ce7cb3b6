"""Guest hours: owners get their machine back, and what others run there is told, asked to stop, and placed again."""

from datetime import UTC, datetime, timedelta
from typing import Any

import pytest
from django.utils import timezone

from capabilities.models import Identity
from deployments.allocations.rules.assignments import ExecutionEnd
from deployments.allocations.services.reports import record_allocation_end
from deployments.engine.advance import deployment_advance
from deployments.machines.notice import sync_eviction_notices
from deployments.models import Deployment
from deployments.rules import states
from node.machines.rules.resources import Resources
from node.models import Node
from node.outside import OUTSIDE
from node.profile.rules.preferences import (
    GUEST_HOURS,
    WorkRequestFacts,
    compare,
    find_next_closing,
    parse_preferences,
)
from tests.support.deployments import factories

NIGHT = {"zone": "Europe/Berlin", "open": [{"from": "18:00", "to": "08:00"}]}
SUMMER = datetime(2026, 7, 1, tzinfo=UTC)


def setting(**more: Any) -> dict[str, Any]:
    found, faults = parse_preferences({GUEST_HOURS: NIGHT | more})
    assert not faults
    return found


@pytest.mark.parametrize(
    ("hour", "ends"),
    [(20, timedelta(hours=10)), (5, timedelta(hours=1)), (6, timedelta()), (12, timedelta())],
)
def test_guest_hours_end_in_the_time_zone_of_the_node(hour: int, ends: timedelta) -> None:
    now = SUMMER + timedelta(hours=hour)
    assert find_next_closing(setting()[GUEST_HOURS], now) == now + ends
    always = parse_preferences({GUEST_HOURS: {"open": [{"from": "00:00", "to": "24:00"}]}})[0]
    assert find_next_closing(always[GUEST_HOURS], now) is None


def test_only_guests_are_declined_and_only_outside_of_the_hours() -> None:
    def reasons(owner: str, hour: int) -> list[str]:
        now = SUMMER + timedelta(hours=hour)
        facts = WorkRequestFacts(owner=owner, executors=frozenset(), needed=Resources(), now=now)
        return [reason.needed for reason in compare(setting(own=["did:key:alice"]), facts)]

    assert reasons("did:key:bob", 12) == ["Wed 18:00 Europe/Berlin"]
    assert reasons("did:key:bob", 20) == reasons("did:key:alice", 12) == []


@pytest.mark.parametrize("wrong", [{"own": ["alice"]}, {"notice_s": -1}, {"notice_s": True}, {"often": 1}])
def test_invalid_guest_hours_setting_is_refused(wrong: dict[str, Any]) -> None:
    assert parse_preferences({GUEST_HOURS: NIGHT | wrong})[1]


@pytest.fixture
def node(monkeypatch: pytest.MonkeyPatch, db: None) -> Node:
    monkeypatch.setattr(OUTSIDE, "probe", None)
    return factories.make_node()


def running(node: Node, owner: Identity, kind: str = "service") -> Deployment:
    deployment = factories.submit_ensemble(
        node, owner, factories.make_ensemble({"one": factories.make_allocation(kind)})
    )
    deployment_advance(deployment.pk)
    for row in deployment.allocations.all():
        assert factories.started(row)
    assert deployment_advance(deployment.pk) == states.RUNNING
    return deployment


def hours(node: Node, begin: datetime, end: datetime, **more: Any) -> None:
    """Let guests use the node between these times."""
    open_ = [{"from": f"{begin:%H:%M}", "to": f"{end:%H:%M}"}]
    node.preferences, faults = parse_preferences({GUEST_HOURS: {"zone": "UTC", "open": open_} | more})
    assert not faults
    node.save()


def test_guest_work_is_notified_then_stopped_and_placed_elsewhere(node: Node) -> None:
    alice, bob = factories.make_owner("alice"), factories.make_owner("bob")
    own, guest = running(node, alice), running(node, bob)
    now = timezone.now()
    assert sync_eviction_notices(node, now) == set()
    hours(node, now - timedelta(hours=2), now + timedelta(minutes=10), own=[alice.did])
    for _ in range(2):
        assert sync_eviction_notices(node, now) == {guest.pk}
    (notice,) = guest.events.filter(kind="notice")
    assert "is for its owners from" in notice.text
    hours(node, now - timedelta(hours=2), now - timedelta(minutes=2), own=[alice.did])
    assert sync_eviction_notices(node, now) == {guest.pk}
    assert (deployment_advance(guest.pk), deployment_advance(own.pk)) == (states.UPDATING, states.RUNNING)
    assert sync_eviction_notices(node, now) == set()
    row = guest.allocations.get()
    assert (row.stopping, own.allocations.get().stopping) == (True, False)
    # It has the grace period of every stop. Nothing else happens before it has ended.
    assert (row.status, guest.bid_requests.count()) == ("running", 1)
    factories.report_ended(row, "stopped", None)
    assert deployment_advance(guest.pk) == states.UPDATING
    assert guest.instances.get().status == "terminated"
    other = factories.make_node()
    Deployment.objects.filter(pk=guest.pk).update(updated_at=timezone.now() + timedelta(seconds=1))
    deployment_advance(guest.pk)
    again = guest.allocations.get()
    assert (again.node, again.replaces, again.stopping) == (other, row, False)
    assert own.allocations.get().status == "running"


@pytest.mark.parametrize("noticed_before", [False, True])
def test_task_that_completes_during_eviction_counts_as_completed(node: Node, noticed_before: bool) -> None:
    guest = running(node, factories.make_owner(), "task")
    row, now = guest.allocations.get(), timezone.now()
    factories.make_node()
    hours(node, now - timedelta(hours=2), now - timedelta(minutes=2))
    deployment_advance(guest.pk)
    record_allocation_end(
        row if noticed_before else guest.allocations.get(), ExecutionEnd("completed", exit_code=0)
    )
    assert deployment_advance(guest.pk) == states.COMPLETED
    assert guest.instances.get().status == "completed"
