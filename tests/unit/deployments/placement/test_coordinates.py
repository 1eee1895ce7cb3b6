"""Bids may tell where they come from: what light forbids is neither measured nor placed, and a lie gains nothing."""

from collections.abc import Iterator
from typing import Any

import pytest

from capabilities.config.numbers import NUMBERS
from deployments.bids.rules.signed import BidTerms
from deployments.bids.services.rounds import record_site_bids
from deployments.models import BidRequest
from deployments.placement import edges
from deployments.placement.choice import (
    PricedBid,
    build_light_speed_limits,
    build_placement_problem,
    rank_bidders_by_cost,
    solve_within_time_limit,
)
from deployments.placement.matching import explain_bids
from node.models import Node, Peer
from node.outside import OUTSIDE
from node.profile.rules.location import Coordinates
from tests.support.deployments import factories
from tests.support.deployments.bidding import make_two_site_ensemble, offer_own_capacity
from tests.support.deployments.factories import parse_or_refuse
from tests.support.deployments.fake_provider import FakeProvider, register_provider, submit_deployment
from tests.support.node.fake_site import make_reachable
from tests.support.node.messaging import LocalSite, create_local_site

databases = pytest.mark.django_db(transaction=True, databases=["default", "nonces"])
BERLIN, PARIS, SYDNEY = (52.5, 13.4), (48.9, 2.4), (-33.9, 151.2)
ENSEMBLE, _ = parse_or_refuse(
    {
        "allocations": {name: factories.make_allocation("service") for name in ("one", "two")},
        "nodes": {"n": {"allocations": ["one"]}, "m": {"allocations": ["two"]}},
        "edges": [{"S": "n", "T": "m", "rtt": 40}],
    }
)


def test_bid_terms_round_trip_with_and_without_coordinates() -> None:
    told = BidTerms(coordinates=SYDNEY).document()
    assert told["Coordinates"] == ["-33.9", "151.2"]
    assert BidTerms.parse(told).coordinates == SYDNEY
    assert BidTerms().document()["Coordinates"] == []
    assert BidTerms.parse({}).coordinates is None
    assert BidTerms.parse({"Coordinates": []}).coordinates is None


@pytest.mark.parametrize(
    "told",
    [
        ["nan", "0"],
        ["0", "nan"],
        ["inf", "0"],
        ["90.1", "0"],
        ["0", "-180.1"],
        [10**400, 0],
        ["1"],
        ["here", "0"],
        "x",
    ],
)
def test_bid_with_invalid_coordinates_is_rejected(told: Any) -> None:
    with pytest.raises(ValueError):
        BidTerms.parse({"Coordinates": told})


def bids(name: str, count: int, where: Coordinates | None, price: int) -> list[PricedBid]:
    """Return the bids of so many sites for an ensemble node, all from one place."""
    terms = BidTerms(price={"amount": str(price), "currency": "EUR"}, coordinates=where)
    return [
        PricedBid(name, Node(site=f"did:key:z{name}{price}{number}", name=f"{name}{price}"), terms)
        for number in range(count)
    ]


@databases
@pytest.mark.parametrize("where", [SYDNEY, None])
def test_too_distant_bidder_is_not_selected_for_measurement(where: Coordinates | None) -> None:
    priced = [
        *bids("n", 1, BERLIN, 1),
        *bids("m", 2 * NUMBERS.edge_ways_max, where, 1),
        *bids("m", 3, PARIS, 2),
    ]
    tied, _ = edges.select_candidate_pairs(
        ENSEMBLE, rank_bidders_by_cost(ENSEMBLE, priced), build_light_speed_limits(priced)
    )
    # Who does not say where it is may be near, and is measured as ever.
    assert {other.name for _, other in tied.values()} == ({"m2"} if where else {"m1"})


@databases
def test_bidder_with_false_nearby_coordinates_does_not_win_unmeasured() -> None:
    (here,), (far,), (near,), (liar,) = (
        bids("n", 1, BERLIN, 1),
        bids("m", 1, SYDNEY, 1),
        bids("m", 1, PARIS, 3),
        bids("m", 1, BERLIN, 2),
    )

    def measure_link(other: PricedBid, rtt_ms: float | None) -> dict[str, Any]:
        return {"source": str(here.node.pk), "target": str(other.node.pk), "rtt_ms": rtt_ms}

    # The far one's link is said to be quicker than light, the liar's was never measured.
    problem = build_placement_problem(
        ENSEMBLE, ["n", "m"], [here, far, near, liar], [measure_link(far, 1.0), measure_link(near, 20.0)]
    )
    placement = solve_within_time_limit(problem)
    assert placement.providers["m"] == str(near.node.pk)
    whys = {reason.offer.provider: reason.reason.available for reason in explain_bids(problem, placement)}
    assert whys[str(far.node.pk)].startswith("light takes 10")
    assert whys[str(liar.node.pk)] == "the connection was not measured"


@pytest.fixture
def here(monkeypatch: pytest.MonkeyPatch) -> Iterator[LocalSite]:
    monkeypatch.setattr(OUTSIDE, "probe", None)
    with create_local_site() as made:
        yield made


@databases
@pytest.mark.parametrize(("where", "measured"), [(SYDNEY, 0), (PARIS, 1), (None, 1)])
def test_round_measures_only_links_that_distance_allows(
    here: LocalSite, where: Coordinates | None, measured: int
) -> None:
    place = {"continent": "Europe", "country": "DE", "city": "Berlin"}
    Node.objects.update(observed_location={"place": place, "coordinates": list(BERLIN)})
    offer_own_capacity(here)
    there = FakeProvider(coordinates=where)
    with make_reachable(there.other):
        register_provider(here, there)
        submit_deployment(here, **make_two_site_ensemble(here, there, {"rtt": 40}))
        request = BidRequest.objects.get()
        offered = [bid for bid in there.bids(request.request) if bid["V1"]["NodeID"] == "m"]
        record_site_bids(request, Peer.objects.get(), {"Bids": offered})
        edges.measure_round_edges(request)
    assert len(BidRequest.objects.get().links) == measured
