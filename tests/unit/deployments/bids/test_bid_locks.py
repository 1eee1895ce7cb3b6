"""A node whose owner wants it keeps what it bids while the bid holds, and for nobody longer."""

from datetime import timedelta
from typing import Any

import pytest
from django.db import connection
from django.test.utils import CaptureQueriesContext
from django.utils import timezone

from capabilities.key.rules.did import encode_did_key
from capabilities.key.rules.keys import PrivateKey
from capabilities.models import Identity
from deployments.bids.rules.request import RequestedEnsemble
from deployments.bids.services.bid_terms import PREFIX
from deployments.machines.reconciliation import repair_ledger
from deployments.remote.services.bids import respond_to_bid_request
from node.machines.services.ledger import delete_expired_reservations, ledger
from node.models import Node, PortReservation, Reservation
from node.outside import OUTSIDE
from tests.support.deployments import factories
from tests.support.deployments.factories import parse_or_refuse
from tests.support.deployments.fake_orchestrator import commit

pytestmark = [pytest.mark.ci, pytest.mark.django_db]
FIRST, SECOND, THIRD = "ab" * 32, "cd" * 32, "ef" * 32


@pytest.fixture(autouse=True)
def unmeasured(monkeypatch: pytest.MonkeyPatch) -> None:
    """What this machine happens to have free is not the test's business."""
    monkeypatch.setattr(OUTSIDE, "probe", None)


@pytest.fixture
def node() -> Node:
    made = factories.make_node()
    Node.objects.filter(pk=made.pk).update(preferences={"lock_bids": 30.0})
    made.refresh_from_db()
    return made


@pytest.fixture
def other() -> Identity:
    key = PrivateKey.generate()
    return Identity.objects.create(
        did=encode_did_key(key.public), kind=Identity.Kind.PEER, name="orchestrator"
    )


def large(node: Node) -> dict[str, Any]:
    """An ensemble that takes all cores but a half."""
    cores = ledger(node).onboarded.cpu_centicores / 100 - 0.5
    root = factories.make_ensemble(
        {
            "one": factories.make_allocation(
                "service", executor="docker", execution={"type": "docker", "image": "web:1"}
            )
        }
    )
    root["allocations"]["one"]["resources"]["cpu"]["cores"] = cores
    root["nodes"]["here"]["ports"] = [{"public": 16_400, "private": 80, "allocation": "one"}]
    return root


def asked(node: Node, other: Identity, ensemble_id: str, nonce: int = 1, **more: Any) -> dict[str, Any]:
    ensemble, _ = parse_or_refuse(large(node))
    document = RequestedEnsemble.from_ensemble(ensemble).document(ensemble_id, nonce)
    (answer,) = respond_to_bid_request(other, document, timezone.now(), **more)
    return answer


def test_bid_reserves_capacity_until_it_expires(node: Node, other: Identity) -> None:
    before = ledger(node).free
    answer = asked(node, other, FIRST)
    held = Reservation.objects.get()
    assert held.allocation_id.startswith(PREFIX)
    assert (held.owner_id, held.deployment_id) == (other.pk, FIRST)
    assert held.expires_at is not None
    assert answer["Terms"]["ValidUntil"] == held.expires_at.isoformat()
    assert held.expires_at - timezone.now() <= timedelta(seconds=30)
    assert PortReservation.objects.get().port == 16_400
    refused = asked(node, other, SECOND)["Refusal"]
    assert {"cpu", "ports"} <= {reason["check"].split(".")[0] for reason in refused["Reasons"]}
    assert delete_expired_reservations(timezone.now() + timedelta(seconds=31)) == 1
    assert ledger(node).free == before
    assert not PortReservation.objects.exists()
    assert "V1" in asked(node, other, SECOND, nonce=2)


def test_bid_reservation_is_not_repaired_as_a_leftover_until_it_expires(node: Node, other: Identity) -> None:
    Node.objects.update(preferences={"lock_bids": 300.0})
    now = timezone.now()
    asked(node, other, FIRST)
    for rows in (Reservation.objects, PortReservation.objects):
        rows.update(created_at=now - timedelta(seconds=200))
    assert repair_ledger(node, now) == []
    assert Reservation.objects.exists() and PortReservation.objects.exists()
    assert len(repair_ledger(node, now + timedelta(seconds=301))) == 1
    assert not Reservation.objects.exists() and not PortReservation.objects.exists()


def test_ledgers_are_locked_in_a_fixed_order_before_their_reservations(node: Node, other: Identity) -> None:
    asked(node, other, FIRST)
    with CaptureQueriesContext(connection) as queries:
        asked(node, other, FIRST, nonce=2)
    said = [query["sql"] for query in queries]
    ordered = next(at for at, sql in enumerate(said) if 'ORDER BY "node_onboarding"."node_id"' in sql)
    changed = [at for at, sql in enumerate(said) if sql.startswith(("UPDATE", "DELETE")) and "node_" in sql]
    assert changed and ordered < min(changed)


def test_repeated_request_reserves_once_and_a_new_round_replaces_it(node: Node, other: Identity) -> None:
    first = asked(node, other, FIRST)
    assert asked(node, other, FIRST) == first
    assert "V1" in asked(node, other, FIRST, nonce=2)
    assert Reservation.objects.count() == 1
    assert ":2:" in Reservation.objects.get().allocation_id


def test_commit_replaces_the_bid_reservation(node: Node, other: Identity) -> None:
    asked(node, other, FIRST)
    commit(other, node, large(node), key=FIRST)
    assert not Reservation.objects.get().allocation_id.startswith(PREFIX)
    assert PortReservation.objects.get().allocation_id == Reservation.objects.get().allocation_id


def test_plan_reserves_nothing(node: Node, other: Identity) -> None:
    assert "V1" in asked(node, other, FIRST, binding=False)
    assert not Reservation.objects.exists()


def test_bid_reserves_nothing_without_the_preference(node: Node, other: Identity) -> None:
    Node.objects.update(preferences={})
    asked(node, other, FIRST)
    assert not Reservation.objects.exists()
    assert "V1" in asked(node, other, SECOND)


def test_unreserved_bids_offer_the_same_capacity_to_either_ensemble_node(node: Node, other: Identity) -> None:
    one, two = answers(node, other, FIRST, cores=1.5)
    assert "Refusal" in two
    Node.objects.filter(pk=node.pk).update(preferences={})
    Reservation.objects.all().delete()
    one, two = answers(node, other, SECOND, cores=1.5)
    assert one["Terms"]["Beside"] == []
    (reason,) = two["Terms"]["Beside"]
    assert (reason["check"], reason["needed"], reason["available"]) == ("cpu", "3 cores", "2 cores")
    assert one["Terms"]["Free"] == two["Terms"]["Free"]
    assert one["Terms"]["Free"]["cpu_centicores"] == "200"
    # A port there is once.
    one, two = answers(node, other, THIRD, cores=0.5, port=16_400)
    assert {line["check"] for line in two["Terms"]["Beside"]} == {"ports"}
    assert one["Terms"]["Free"]["port 16400"] == "1"


def answers(
    node: Node, other: Identity, ensemble_id: str, *, cores: float, port: int = 0
) -> list[dict[str, Any]]:
    """Return what is answered for two equal nodes."""
    tree = large(node)
    tree["allocations"]["one"]["resources"]["cpu"]["cores"] = cores
    tree["allocations"]["two"] = tree["allocations"]["one"]
    for name, its in (("here", "one"), ("there", "two")):
        ports = [{"public": port, "private": 80, "allocation": its}]
        tree["nodes"][name] = {"allocations": [its], "ports": ports}
    ensemble, _ = parse_or_refuse(tree)
    return respond_to_bid_request(
        other, RequestedEnsemble.from_ensemble(ensemble).document(ensemble_id, 1), timezone.now()
    )
