"""Bids, plans, the queue, quotas and other sites count what a predecessor holds as room for its successor."""

from dataclasses import replace
from datetime import timedelta
from typing import Any

import pytest
from django.db import transaction
from django.utils import timezone

from capabilities.models import Identity
from capabilities.rules.refusal import Refusal
from deployments.bids.rules.request import RequestedEnsemble
from deployments.bids.services import rounds
from deployments.bids.services.predecessors import build_deployment_claimant, verify_predecessors
from deployments.costs.services.prices import set_price_limit
from deployments.engine.advance import deployment_advance
from deployments.models import Allocation, AllocationSample, BidRequest, Deployment
from deployments.plans.plan import plan_placement
from deployments.queue.services import queue
from deployments.queue.services.turns import forecast_releases, load_holdings
from deployments.quotas.services import (
    load_deployment_demand,
    require_quota,
    set_quota,
    sum_quota_usage,
)
from deployments.remote.messages import BidRequestMessage
from deployments.remote.services.bids import respond_to_bid_request
from deployments.submission import gate
from deployments.submission.submitted_file import parse_submitted_file
from deployments.volumes.homes import locate_volume_homes
from node.machines.services import ledger
from node.models import Node, Peer, Reservation, Volume
from node.outside import OUTSIDE
from node.volumes.person_keys import derive_person_key
from tests.support.deployments import factories, fake_provider
from tests.support.deployments.fake_orchestrator import commit
from tests.support.deployments.fake_provider import FakeProvider
from tests.support.node.messaging import LocalSite

pytestmark = [pytest.mark.ci, pytest.mark.django_db]
OLD, NEW = "ab" * 32, "cd" * 32
ALICE, BOB = "a" * 16, "b" * 16


@pytest.fixture
def node(monkeypatch: pytest.MonkeyPatch) -> Node:
    monkeypatch.setattr(OUTSIDE, "probe", None)
    return factories.make_node()


@pytest.fixture
def owner(node: Node) -> Identity:
    return factories.make_owner()


def tree(cores: float, *public: int, **root: Any) -> dict[str, Any]:
    """Return an ensemble of one service. The node has two cores."""
    service = factories.make_allocation(
        "service", executor="docker", execution={"type": "docker", "image": "web"}
    )
    service["resources"]["cpu"] = {"cores": cores}
    made = factories.make_ensemble({"web": service}, **root)
    ports = [
        {"public": port, "private": 80 + number, "allocation": "web"} for number, port in enumerate(public)
    ]
    made["nodes"]["here"]["ports"] = ports
    return made


def deployed(
    node: Node, owner: Identity, given: dict[str, Any], *after: Deployment, **asked: Any
) -> Deployment:
    row = factories.submit_ensemble(node, owner, given, **asked)
    Deployment.objects.filter(pk=row.pk).update(predecessors=[one.pk for one in after])
    deployment_advance(row.pk)
    row.refresh_from_db()
    return row


def running(node: Node, owner: Identity, given: dict[str, Any], **asked: Any) -> Deployment:
    row = deployed(node, owner, given, **asked)
    assert factories.started(row.allocations.get())
    return row


def test_a_successor_is_placed_on_a_full_node_with_the_same_ports(node: Node, owner: Identity) -> None:
    old = running(node, owner, tree(2, 20_000, 0))
    assert not deployed(node, owner, tree(2)).allocations.exists()
    new = deployed(node, owner, tree(2, 20_000, 0), old)
    assert new.allocations.get().ports == old.allocations.get().ports
    assert Reservation.objects.get(deployment_id=new.pk).predecessors == [old.pk]


def test_plan_credits_the_capacity_of_the_deployment_it_would_replace(node: Node, owner: Identity) -> None:
    set_quota(owner, {"deployments": 1})
    running(node, owner, tree(2, 20_000))
    assert not plan_placement(owner=owner, node=node, ensemble=tree(2, 20_000)).placeable
    assert plan_placement(owner=owner, node=node, ensemble=tree(2, 20_000), replace_same=True).placeable
    assert not plan_placement(
        owner=owner, node=node, ensemble=tree(2), name="other", replace_same=True
    ).placeable


def test_a_replacement_has_a_price_although_the_node_is_full(node: Node, owner: Identity) -> None:
    running(node, owner, tree(2))
    set_price_limit(owner, {"amount": "1", "currency": "EUR"})
    work = gate.AdmissionRequest(
        owner=owner, node=node, ensemble=parse_submitted_file(tree(2)).parsed.require_ensemble()
    )
    with pytest.raises(Refusal, match="nobody knows the price"):
        gate.require_owner_approval(work, agreed=False)
    gate.require_owner_approval(replace(work, replaces=True), agreed=False)


def test_predecessor_usage_comes_from_its_newest_sample(node: Node, owner: Identity) -> None:
    old = running(node, owner, tree(1))
    row = Allocation.objects.get()
    for ago_s, used in ((5, 7), (60, 9)):
        at = timezone.now() - timedelta(seconds=ago_s)
        AllocationSample.objects.create(allocation=row, attempt=row.attempt, at=at, ram_used_bytes=used)
    new = deployed(node, owner, tree(1), old)
    assert {
        key: use.ram_bytes for key, use in build_deployment_claimant(new).predecessors.in_use.items()
    } == {row.pk: 7}


def test_the_quota_counts_the_larger_of_predecessor_and_successor(node: Node, owner: Identity) -> None:
    old = running(node, owner, tree(1))
    new = factories.submit_ensemble(node, owner, tree(1.5))
    Deployment.objects.filter(pk=new.pk).update(predecessors=[old.pk])
    set_quota(owner, {"cpu_centicores": 150, "deployments": 1})
    deployment_advance(new.pk)
    assert new.allocations.exists()
    used = sum_quota_usage([owner])[owner.pk]
    assert (used.deployments, used.cpu_centicores) == (1, 150)
    with transaction.atomic(), pytest.raises(Refusal, match="quota"):
        require_quota(owner, load_deployment_demand(new))


def test_successor_skips_the_queue_for_the_capacity_of_its_predecessor(node: Node, owner: Identity) -> None:
    old = running(node, owner, tree(1.5, 20_000))
    first = deployed(node, factories.make_owner("bob"), tree(2, 20_000), queue=True)
    Deployment.objects.filter(pk=first.pk).update(queued_at=timezone.now() - timedelta(days=1))
    assert deployed(node, owner, tree(2), old, queue=True).queued_at is not None
    assert deployed(node, owner, tree(1.5, 20_000), old, queue=True).allocations.exists()


def test_queued_successor_is_next_once_the_remaining_capacity_is_free(node: Node, owner: Identity) -> None:
    old = running(node, owner, tree(1, 20_000))
    other = running(node, owner, tree(1), name="other")
    new = deployed(node, owner, tree(2, 20_000), old, queue=True)
    assert queue.select_next_in_queue(node, None).fitting == ()
    ledger.release_reservations([other.allocations.get().pk])
    assert queue.select_next_in_queue(node, None).fitting == (new.pk,)


def test_queue_forecast_counts_only_capacity_that_the_successor_leaves(node: Node, owner: Identity) -> None:
    old = running(node, owner, tree(2, 20_000, 20_001), max_runtime_s=60)
    deployed(node, owner, tree(1.5, 20_000), old)
    now = timezone.now()
    [ending] = forecast_releases(load_holdings([node], now), now)[node.pk]
    assert (ending.amount.cpu_centicores, ending.ports) == (50, {20_001})


def test_a_successor_goes_to_the_unnamed_volumes_of_its_predecessor(node: Node, owner: Identity) -> None:
    old = running(node, owner, tree(1))
    place = {"deployment_name": old.name, "allocation_name": "web", "destination": "/data"}
    Volume.objects.create(node=node, owner=owner, name="data", deployment_key=old.pk, **place)
    config = factories.parse_or_refuse(tree(1))[0]
    assert locate_volume_homes(owner, config, old.name, NEW)["here"].home is None
    assert locate_volume_homes(owner, config, old.name, NEW, [old.pk])["here"].home == node


def site(name: str) -> Identity:
    return Identity.objects.create(did=f"did:key:z{name}", kind=Identity.Kind.PEER, name=name)


def gets_bid(asker: Identity, key: str, **members: Any) -> bool:
    document = (
        RequestedEnsemble.from_ensemble(factories.parse_or_refuse(tree(2, 20_000))[0]).document(key, 1)
        | members
    )
    [answer] = respond_to_bid_request(
        asker, BidRequestMessage.model_validate(document).wire(), timezone.now()
    )
    return "V1" in answer


def job(node: Node, asker: Identity, person: str) -> None:
    assert gets_bid(asker, OLD)
    commit(asker, node, tree(2, 20_000), key=OLD, person=person)


@pytest.mark.parametrize("preferences", [{}, {"lock_bids": 60}])
def test_a_provider_lends_only_to_the_same_site_and_person(node: Node, preferences: dict[str, int]) -> None:
    Node.objects.update(preferences=preferences)
    asker = site("asker")
    job(node, asker, ALICE)
    assert not gets_bid(site("stranger"), "01" * 32, Predecessors=[OLD], Person=ALICE)
    assert not gets_bid(asker, "02" * 32, Predecessors=[OLD], Person=BOB)
    assert not gets_bid(asker, "03" * 32, Predecessors=[OLD])
    assert gets_bid(asker, NEW, Predecessors=[OLD, NEW, "ef" * 32], Person=ALICE)
    assert Reservation.objects.filter(deployment_id=NEW).exists() == bool(preferences)
    request = BidRequest.objects.get(ensemble_id=NEW)
    assert verify_predecessors(request, ALICE) == [OLD]
    assert verify_predecessors(request, BOB) == []


def test_job_without_a_person_key_lends_to_any_job_of_its_site(node: Node) -> None:
    asker = site("asker")
    job(node, asker, "")
    assert gets_bid(asker, NEW, Predecessors=[OLD], Person=ALICE)


@pytest.mark.django_db(transaction=True, databases=["default", "nonces"])
def test_predecessors_are_sent_only_to_sites_that_run_them(here: LocalSite, there: FakeProvider) -> None:
    old = fake_provider.start_remote_deployment(here, there)
    new = fake_provider.submit_deployment(here)
    Deployment.objects.filter(pk=new.pk).update(predecessors=[old.pk, NEW])
    request, peer = BidRequest.objects.get(deployment=new), Peer.objects.get()
    told = {"Predecessors": [old.pk], "Person": derive_person_key(here.root.did, peer.did)}
    assert rounds.build_site_bid_request(request, peer) == request.request | told
    assert not told.keys() & request.request.keys()  # which is what gossip publishes
