"""In a large site only a few nodes answer a bid request, and work still finds the one node that can run it."""

from __future__ import annotations

import json

import pytest
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from deployments.engine.advance import deployment_advance
from deployments.models import Bid, Deployment
from deployments.placement.bids.rules.request import RequestedEnsemble
from deployments.placement.bids.services.shortlist import compute_bid_limit
from deployments.spec.ensemble.parse import parse_ensemble
from node.models import Node, Onboarding
from tests.unit.deployments import world

pytestmark = [pytest.mark.slow, pytest.mark.django_db]
COUNT = NUMBERS.bid_all_nodes_max + 4


@pytest.fixture
def nodes(monkeypatch: pytest.MonkeyPatch) -> list[Node]:
    made = [world.make_node() for _ in range(COUNT)]
    monkeypatch.setenv("DMS_NODE_ID", str(made[0].pk))
    Node.objects.update(last_seen_at=timezone.now())
    return made


def placed(nodes: list[Node], *, cores: float = 1, **more: str) -> Deployment:
    tree = world.ensemble({"one": world.allocation("service")})
    tree["allocations"]["one"]["resources"]["cpu"]["cores"] = cores
    tree["nodes"]["here"] |= more
    deployment = world.submit(nodes[0], world.make_owner(f"person{Deployment.objects.count()}"), tree)
    deployment_advance(deployment.pk)
    deployment.refresh_from_db()
    return deployment


def test_two_nodes_bid_and_the_work_spreads_over_the_idle_ones(nodes: list[Node]) -> None:
    machines = [placed(nodes).allocations.get().node for _ in range(6)]
    assert len(set(machines)) == 6 and Bid.objects.count() == 6 * NUMBERS.bid_offers_enough


def test_only_the_node_that_peer_names_answers(nodes: list[Node]) -> None:
    assert placed(nodes, peer=nodes[-3].peer_id).allocations.get().node == nodes[-3]
    assert Bid.objects.count() == 1


def test_the_only_node_that_is_large_enough_gets_it_although_it_is_the_busiest(nodes: list[Node]) -> None:
    Onboarding.objects.filter(node=nodes[7]).update(cpu_centicores=800)
    placed(nodes, peer=nodes[7].peer_id)
    assert placed(nodes, cores=6).allocations.get().node == nodes[7]


def test_without_a_place_every_node_has_said_why(nodes: list[Node]) -> None:
    assert not placed(nodes, cores=6).allocations.exists()
    assert Bid.objects.filter(request__round=1, verdict=Bid.Verdict.REFUSED).count() == COUNT


def test_all_nodes_are_asked_for_an_ensemble_node_whose_neighbours_have_their_places(nodes):
    tree = world.ensemble({name: world.allocation("service") for name in ("one", "two")})
    tree["nodes"] = {name: {"allocations": [name]} for name in ("one", "two")}
    ensemble = parse_ensemble(json.dumps(tree)).ensemble
    assert compute_bid_limit(RequestedEnsemble.from_ensemble(ensemble, ["two"]), nodes) is None
