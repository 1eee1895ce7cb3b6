"""A round of bids outlives whoever collects them, waits for nobody without need, and leaves nobody out for ever."""

from datetime import timedelta
from typing import Any

import pytest
from django.db import OperationalError
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.models import Anchor
from capabilities.rules.refusal import Refusal
from deployments.allocations.services.lifecycle import write_off_allocations
from deployments.bids.services import rounds
from deployments.engine.advance import deployment_advance
from deployments.models import Allocation, BidRequest, Deployment, Part
from deployments.placement import edges
from deployments.placement.edges import measure_round_edges
from deployments.placement.matching import Links
from deployments.remote.services.received_reports import receive_site_bids
from deployments.rules import states
from deployments.rules.failures import Cause
from node.models import Node, Peer
from tests.support.deployments import factories
from tests.support.deployments.bidding import make_two_site_ensemble, offer_own_capacity
from tests.support.deployments.factories import parse_or_refuse
from tests.support.deployments.fake_provider import (
    FakeProvider,
    again,
    collect_bids,
    step_parts,
    submit_deployment,
)
from tests.support.node.fake_site import FakeSite
from tests.support.node.messaging import LocalSite
from workers.tasks import sites

pytestmark = [pytest.mark.ci, pytest.mark.django_db(transaction=True, databases=["default", "nonces"])]


def past(seconds: float, *, begun: bool) -> None:
    """Let the round have been opened so long ago; `begun`: somebody collected, and died over it."""
    then = timezone.now() - timedelta(seconds=seconds)
    BidRequest.objects.update(created_at=then, closes_at=then if begun else None)


@pytest.mark.parametrize("begun", [False, True])
def test_round_whose_collector_died_is_resumed_by_the_next(
    here: LocalSite, there: FakeProvider, begun: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    sent = []
    monkeypatch.setattr("node.wake.current_app.send_task", lambda task, args, **_: sent.append((task, *args)))
    deployment = submit_deployment(here)
    past(NUMBERS.bid_window_s + NUMBERS.sites_sweep_s, begun=begun)
    deployment_advance(deployment.pk)
    assert again(deployment).status == states.PREPARING
    sent.clear()
    sites.sweep_remote_work()
    assert sent == [(sites.collect_bids.name, BidRequest.objects.get().pk)]
    sites.collect_bids(sent[0][1])
    assert (again(deployment).status, deployment.attempt) == (states.COMMITTING, 1)


@pytest.mark.parametrize("given", [True, False])
def test_site_met_through_a_common_peer_is_asked_if_a_token_allows_it(
    here: LocalSite, there: FakeProvider, given: bool
) -> None:
    """It may have joined the common one, too: what that has given this site counts there then."""
    Anchor.objects.filter(kind=Anchor.Kind.PROVIDE).delete()
    if given:
        token = FakeSite().token(here.node.identity.did, "/dms/deployment", depth=1)
        Anchor.objects.create(kind=Anchor.Kind.PROVIDE, key=token.key, token=token.document())
    submit_deployment(here)
    request = BidRequest.objects.get()
    assert request.asked == ([there.other.did] if given else [])
    assert ("it does not lend to this site" in str(request.unanswered)) is not given


@pytest.mark.parametrize("fits", [False, True])
def test_without_a_collector_the_local_bids_are_used_if_they_fit(
    here: LocalSite, there: FakeProvider, fits: bool
) -> None:
    if fits:
        offer_own_capacity(here)
    deployment = submit_deployment(here)
    past(NUMBERS.round_uncollected_s, begun=False)
    deployment_advance(deployment.pk)
    assert again(deployment).status == (states.PROVISIONING if fits else states.PREPARING)
    past(NUMBERS.bid_lifetime_s, begun=False)
    deployment_advance(deployment.pk)
    deployment_advance(deployment.pk)
    # What this site has bid is bid anew before it binds no more.
    assert BidRequest.objects.latest("pk").round == (1 if fits else 2)


def test_a_site_whose_bid_could_not_be_stored_is_asked_again(here, there, monkeypatch):
    def locked(*_):
        raise OperationalError("database is locked")

    deployment = submit_deployment(here)
    with monkeypatch.context() as patched:
        patched.setattr(rounds, "record_site_bids", locked)
        sites.collect_bids(BidRequest.objects.get().pk)
    assert again(deployment).status == states.PREPARING
    deployment_advance(deployment.pk)
    assert rounds.list_previously_late_sites(BidRequest.objects.latest("pk")) == [there.other.did]


def test_round_of_a_cancelled_deployment_asks_no_site(here: LocalSite, there: FakeProvider) -> None:
    submit_deployment(here)
    Deployment.objects.update(desired="stop")
    sites.collect_bids(BidRequest.objects.get().pk)
    assert (there.told, BidRequest.objects.get().closed_at is None) == ([], False)


def test_deployment_that_lost_a_race_for_capacity_asks_that_site_again_later(
    here: LocalSite, there: FakeProvider
) -> None:
    there.refuses["commit"] = Refusal("shortage", "somebody was quicker", status=409)
    tree = {
        "allocations": {"one": factories.make_allocation("service")},
        "nodes": {"n": {"allocations": ["one"]}},
    }
    deployment = factories.submit_ensemble(here.node, here.root, tree, queue=True)
    deployment_advance(deployment.pk)
    collect_bids(deployment)
    step_parts(deployment)
    request = BidRequest.objects.latest("pk")
    assert (request.asked, again(deployment).queued_at is None) == ([], False)
    there.refuses.clear()
    ago = timezone.now() - timedelta(seconds=NUMBERS.part_refused_s)
    BidRequest.objects.update(created_at=ago)
    Part.objects.update(refused_at=ago)
    deployment_advance(deployment.pk)
    collect_bids(deployment)
    step_parts(deployment)
    assert again(deployment).status == states.RUNNING


@pytest.mark.parametrize("asked", [{"rtt": 50}, {"bw": 1000}])
def test_unmeasured_edge_constraint_is_not_satisfied(
    here: LocalSite, there: FakeProvider, asked: dict[str, int]
) -> None:
    """Whoever collected has died between the bids and the measuring."""
    offer_own_capacity(here)
    deployment = submit_deployment(here, **make_two_site_ensemble(here, there, asked))
    request = BidRequest.objects.get()
    bids = [bid for bid in there.bids(request.request) if bid["V1"]["NodeID"] == "m"]
    assert receive_site_bids(there.other.did, deployment.pk, 1, {"Bids": bids}, timezone.now()) == ""
    past(NUMBERS.round_uncollected_s, begun=True)
    deployment_advance(deployment.pk)
    assert again(deployment).status == states.PREPARING


def test_slow_bidder_does_not_shorten_the_time_for_link_measurements(
    here: LocalSite, there: FakeProvider
) -> None:
    offer_own_capacity(here)
    submit_deployment(here, **make_two_site_ensemble(here, there, {"rtt": 50}))
    request = BidRequest.objects.get()
    bids = [bid for bid in there.bids(request.request) if bid["V1"]["NodeID"] == "m"]
    rounds.record_site_bids(request, Peer.objects.get(), {"Bids": bids})
    request.closes_at = timezone.now()
    measure_round_edges(request)
    (link,) = BidRequest.objects.get().links
    assert (link["error"], link["rtt_ms"] is None) == ("", False)


def test_link_to_a_running_remote_node_is_measured_for_a_locally_pinned_node(
    here: LocalSite, there: FakeProvider
) -> None:
    offer_own_capacity(here)
    there.states = {"two": "running"}
    deployment = submit_deployment(here, **make_two_site_ensemble(here, there, {"rtt": 50}))
    collect_bids(deployment)
    step_parts(deployment)
    factories.started(Allocation.objects.get(name="one"))
    assert deployment_advance(deployment.pk) == states.RUNNING
    # As if its machine had been lost.
    write_off_allocations(deployment.allocations.filter(name="one"), Cause.NODE_LOST, "lost", timezone.now())
    deployment_advance(deployment.pk)
    collect_bids(deployment)
    assert [link["error"] for link in BidRequest.objects.latest("pk").links] == [""]
    assert deployment.allocations.get(name="one", round=2).execution_id


@pytest.mark.parametrize("asked", [{"rtt": 50}, {"bw": 1000}])
def test_with_many_sites_only_links_between_the_cheapest_are_measured(asked: dict[str, int]) -> None:
    tree = {
        "allocations": {name: factories.make_allocation("service") for name in ("one", "two")},
        "nodes": {"n": {"allocations": ["one"]}, "m": {"allocations": ["two"]}},
        "edges": [{"S": "n", "T": "m"} | asked],
    }
    ensemble, _ = parse_or_refuse(tree)
    nodes = [Node(site=f"did:key:z{number}", name=str(number)) for number in range(100)]
    tied, wide = edges.select_candidate_pairs(ensemble, {"n": nodes, "m": nodes}, Links())
    most = NUMBERS.edge_widths_max if "bw" in asked else NUMBERS.edge_ways_max
    assert most / 2 < len(tied) <= most
    assert len(wide) == (len(tied) if "bw" in asked else 0)
    chosen = {int(node.name) for pair in tied.values() for node in pair}
    assert chosen == set(range(len(chosen)))


def test_locally_refused_commit_is_retried_with_backoff_until_the_deadline(
    here: LocalSite, monkeypatch: pytest.MonkeyPatch
) -> None:
    offer_own_capacity(here)

    def refuse(*_: Any, **__: Any) -> None:
        raise Refusal("ports_not_available", "somebody was first", status=409)

    with monkeypatch.context() as patched:
        patched.setattr("deployments.engine.bidding.commit_placement", refuse)
        deployment = submit_deployment(here)
        for number in range(2):
            assert again(deployment).status == states.PREPARING
            assert deployment.attempt == NUMBERS.rounds_unpaused + number
            BidRequest.objects.update(created_at=timezone.now() - timedelta(seconds=NUMBERS.round_pause_s))
            deployment_advance(deployment.pk)
        Deployment.objects.update(deadline_at=timezone.now())
        deployment_advance(deployment.pk)
    assert again(deployment).status == states.FAILED
    assert "somebody was first" in deployment.reason
