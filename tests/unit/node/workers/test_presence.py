"""Signs of life: a node whose worker vanishes is lost, one that stops is offline, and both come back."""

from datetime import datetime, timedelta

import pytest
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from node.machines.rules.resources import Resources
from node.machines.services.capacity import CapacityChecker
from node.models import Node, NodeEvent
from node.peers.services.hello import GREET
from node.workers.selectors import compute_node_state, find_absence_start
from node.workers.services import mark_lost_nodes, mark_node_offline, record_heartbeat
from tests.support.node.hardware import GIB, make_node

pytestmark = [pytest.mark.django_db, pytest.mark.postgresql]
LATE = timedelta(seconds=NUMBERS.node_lost_after_s + 1)


@pytest.fixture
def node(monkeypatch: pytest.MonkeyPatch) -> Node:
    """A node of another machine than this process'."""
    host = make_node("host")
    monkeypatch.setenv("DMS_NODE_ID", str(host.pk))
    further = make_node("further")
    record_heartbeat(further, timezone.now(), starting=True)
    return fresh(further)


def fresh(node: Node) -> Node:
    return Node.objects.select_related("onboarding").get(pk=node.pk)


def told(node: Node) -> list[str]:
    return list(
        NodeEvent.objects.filter(node=node, kind="presence").order_by("pk").values_list("text", flat=True)
    )


def seen(node: Node, at: datetime) -> None:
    Node.objects.filter(pk=node.pk).update(last_seen_at=at)


def test_lost_worker_and_its_return_are_each_recorded_once(node: Node) -> None:
    now = timezone.now()
    assert mark_lost_nodes(now) == []
    assert [lost.pk for lost in mark_lost_nodes(now + LATE)] == [node.pk]
    assert mark_lost_nodes(now + LATE) == []
    assert compute_node_state(fresh(node), now + LATE) == "node lost"
    assert record_heartbeat(node, now + LATE) is True
    assert record_heartbeat(node, now + LATE) is False
    assert compute_node_state(fresh(node), now + LATE) == "ready"
    assert [text[:4] for text in told(node)] == ["lost", "back"]


def test_new_machine_is_announced_to_other_sites_immediately(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Before they know of it nobody there can pin it."""
    woken: list[str] = []
    monkeypatch.setattr("node.workers.services.enqueue_on_commit", lambda task, **_: woken.append(task))
    new = make_node("new")
    record_heartbeat(new, timezone.now(), starting=True)
    assert woken == [GREET]
    for known in (fresh(new), node):
        record_heartbeat(known, timezone.now(), starting=True)
        record_heartbeat(known, timezone.now())
    assert woken == [GREET]


def test_lost_node_is_reported_and_offers_no_capacity(node: Node) -> None:
    amount = Resources(100, GIB, GIB)
    assert CapacityChecker(node).list_shortages([amount]) == ()
    seen(node, timezone.now() - LATE)
    (reason,) = CapacityChecker(node).list_shortages([amount])
    assert (reason.check, reason.available) == ("presence", "further is lost")
    assert find_absence_start(fresh(node)) is not None


def test_stopped_node_stays_offline_despite_a_late_heartbeat(node: Node) -> None:
    now = timezone.now()
    mark_node_offline(node, now)
    assert record_heartbeat(node, now) is False
    assert compute_node_state(fresh(node), now + LATE) == "offline"
    assert mark_lost_nodes(now + LATE) == []
    (reason,) = CapacityChecker(node).list_shortages([Resources(100, GIB, GIB)])
    assert reason.available == "further is offline"
    assert record_heartbeat(node, now, starting=True) is False
    assert compute_node_state(fresh(node), now) == "ready"


def test_local_node_passes_its_own_presence_check(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    seen(node, timezone.now() - LATE)
    monkeypatch.setenv("DMS_NODE_ID", str(node.pk))
    assert CapacityChecker(node).list_shortages([Resources(100, GIB, GIB)]) == ()
