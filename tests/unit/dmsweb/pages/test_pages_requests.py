"""The page of what other sites have asked bids for: who, what was answered with which price or reasons, the end."""

import re
from datetime import timedelta
from html import unescape
from typing import Any

import pytest
from django.db import connection
from django.test.utils import CaptureQueriesContext
from django.utils import timezone

from capabilities.models import Identity
from deployments.bids.rules.request import RequestedEnsemble
from deployments.bids.selectors import derive_bid_outcome
from deployments.models import Bid, BidRequest, Deployment
from deployments.remote.services.bids import RECEIVED_REQUESTS_GROUP, respond_to_bid_request
from node.models import Node, Peer
from node.outside import OUTSIDE
from tests.support.deployments.factories import make_allocation, make_ensemble, parse_or_refuse
from tests.support.web.remote_rows import create_known_site

pytestmark = pytest.mark.ci

PAGE = "/jobs/requests/"


@pytest.fixture
def lab(people: Any, monkeypatch: pytest.MonkeyPatch) -> Peer:
    """Another site that may ask for bids."""
    monkeypatch.setattr(OUTSIDE, "probe", None)
    Node.objects.update(price={"amount": "0.50", "currency": "EUR"})
    peer = create_known_site()
    Identity.objects.create(did=peer.did, kind=Identity.Kind.PEER, name="lab")
    return peer


def ask(peer: Peer, ensemble_id: str, cores: int = 1, nonce: int = 1) -> BidRequest:
    """Have the site ask for one ensemble node with so many cores."""
    one = make_allocation("service")
    one["resources"]["cpu"]["cores"] = cores
    requested = RequestedEnsemble.from_ensemble(parse_or_refuse(make_ensemble({"one": one}))[0])
    invoker = Identity.objects.get(did=peer.did)
    respond_to_bid_request(invoker, requested.document(ensemble_id, nonce), timezone.now())
    return BidRequest.objects.latest("pk")


def words(people: Any, request: BidRequest) -> str:
    page = people.client("alice").get(PAGE).content.decode()
    row = re.search(rf'<tr id="request-{request.pk}".*?</tr>', page, re.DOTALL)
    assert row
    return " ".join(unescape(re.sub(r"<[^>]*>", " ", row[0])).split())


def test_page_shows_the_response_and_outcome_of_each_bid_request(people: Any, lab: Peer) -> None:
    offered, refused = ask(lab, "ab" * 32), ask(lab, "cd" * 32, cores=9_000)
    said = words(people, offered)
    for text in ("lab", "1 node, round 1", f"{people.node} : 0.50 EUR an hour", "Offered"):
        assert text in said
    said = words(people, refused)
    assert "Refused" in said and "cores" in said and "EUR" not in said
    Bid.objects.filter(request=offered).update(valid_until=timezone.now() - timedelta(seconds=1))
    assert "Not chosen" in words(people, offered)
    Bid.objects.filter(request=offered).update(verdict="lost")
    assert words(people, offered).endswith("Not chosen")
    deployment = people.deploy("alice")
    Deployment.objects.filter(pk=deployment.pk).update(site=lab.did, name="their-web")
    Bid.objects.filter(request=offered).update(verdict="won")
    BidRequest.objects.filter(pk=offered.pk).update(ensemble_id=deployment.pk)
    assert words(people, offered).endswith("Chosen their-web")


def test_page_is_for_operators_and_explains_its_empty_state(people: Any) -> None:
    client = people.client("alice")
    assert f'href="{PAGE}"' in client.get("/jobs/").content.decode()
    assert "No bid requests yet" in client.get(PAGE).content.decode()
    assert f'href="{PAGE}"' not in people.client("bob").get("/jobs/").content.decode()
    assert people.client("bob").get(PAGE).status_code == 403


def test_bid_requests_are_paginated_with_a_constant_query_count(people: Any, lab: Peer) -> None:
    client = people.client("alice")
    ask(lab, "ab" * 32)
    client.get(PAGE)
    with CaptureQueriesContext(connection) as few:
        client.get(PAGE)
    for nonce in range(2, 31):
        ask(lab, "ab" * 32, nonce=nonce)
    with CaptureQueriesContext(connection) as many:
        assert client.get(PAGE).content.decode().count('<tr id="request-') == 25
    assert client.get(f"{PAGE}?page=2").content.decode().count('<tr id="request-') == 5
    assert len(many) <= len(few)


def test_only_the_first_of_many_node_responses_are_shown(people: Any, lab: Peer) -> None:
    request = ask(lab, "ab" * 32)
    bid = Bid.objects.get(request=request)
    for number in range(9):
        bid.pk, bid.ensemble_node = None, f"n{number}"
        bid.save()
    said = words(people, request)
    assert "10 nodes" in said and "for n1:" in said and "for n2:" not in said and "and 7 more" in said


def test_answered_bid_request_updates_open_pages(
    people: Any, lab: Peer, monkeypatch: pytest.MonkeyPatch
) -> None:
    told: list[str] = []
    monkeypatch.setattr(
        "deployments.remote.services.bids.publish_live_update",
        lambda *groups: told.extend(groups),
    )
    ask(lab, "ab" * 32)
    assert told == [RECEIVED_REQUESTS_GROUP]
    assert f'data-live-group="{RECEIVED_REQUESTS_GROUP}"' in people.client("alice").get(PAGE).content.decode()


@pytest.mark.parametrize(
    ("counts", "end"),
    [
        ({}, "no bid"),
        ({"refused": 2}, "refused"),
        ({"refused": 2, "offered": 1}, "offered"),
        ({"offered": 1, "until": timezone.now() - timedelta(hours=1)}, "not taken"),
        ({"offered": 1, "lost": 1, "refused": 1}, "lost"),
        ({"lost": 3, "won": 1}, "won"),
    ],
)
def test_request_outcome_is_the_best_outcome_of_its_bids(counts: dict[str, Any], end: str) -> None:
    assert derive_bid_outcome(counts, timezone.now()) == end
