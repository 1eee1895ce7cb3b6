"""In a large site only a few nodes answer a bid request, and work still finds the one node that can run it."""

import json
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta

import pytest
from django.db import connection, transaction
from django.test.utils import CaptureQueriesContext
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from deployments.bids.rules.request import RequestedEnsemble
from deployments.bids.services.shortlist import compute_bid_limit
from deployments.engine.advance import advance_deployments, deployment_advance
from deployments.ensemble.parse import parse_ensemble
from deployments.models import ARRAY_SERIES_PREFIX, Allocation, Bid, Deployment
from deployments.placement.choice import to_priced_bids
from node.models import Node, Onboarding, UsageSample, Volume
from node.outside import OUTSIDE
from tests.support.deployments import factories

pytestmark = [pytest.mark.ci, pytest.mark.django_db, pytest.mark.postgresql]
COUNT = NUMBERS.bid_all_nodes_max + 4
SERIES = f"{ARRAY_SERIES_PREFIX}sweep"


@pytest.fixture
def nodes(monkeypatch: pytest.MonkeyPatch) -> list[Node]:
    made = [factories.make_node() for _ in range(COUNT)]
    monkeypatch.setattr(OUTSIDE, "probe", None)
    monkeypatch.setenv("DMS_NODE_ID", str(made[0].pk))
    Node.objects.update(last_seen_at=timezone.now())
    return made


def placed(nodes: list[Node], *, cores: float = 1, **more: str) -> Deployment:
    tree = factories.make_ensemble({"one": factories.make_allocation("service")})
    tree["allocations"]["one"]["resources"]["cpu"]["cores"] = cores
    tree["nodes"]["here"] |= more
    deployment = factories.submit_ensemble(
        nodes[0], factories.make_owner(f"person{Deployment.objects.count()}"), tree
    )
    deployment_advance(deployment.pk)
    deployment.refresh_from_db()
    return deployment


def test_two_nodes_bid_and_the_work_spreads_over_the_idle_ones(nodes: list[Node]) -> None:
    machines = [placed(nodes).allocations.get().node for _ in range(6)]
    assert len(set(machines)) == 6 and Bid.objects.count() == 6 * NUMBERS.bid_offers_enough


def submit_tasks(nodes: list[Node], count: int, cores: float = 0.5, series: str = "") -> list[str]:
    owner, tree = factories.make_owner(), factories.make_ensemble({"one": factories.make_allocation()})
    tree["allocations"]["one"]["resources"]["cpu"]["cores"] = cores
    return [factories.submit_ensemble(nodes[0], owner, tree, series=series).pk for _ in range(count)]


def test_a_batch_spreads_over_the_idle_nodes_and_reads_them_together(nodes: list[Node]) -> None:
    keys = submit_tasks(nodes, 16)
    with CaptureQueriesContext(connection) as queries:
        advance_deployments(keys)
    assert len(set(Allocation.objects.values_list("node"))) == 16
    assert sum('FROM "node_benchmarkrun"' in query["sql"] for query in queries) == 3
    assert sum('AS "absent"' in query["sql"] for query in queries) == 1


def test_a_batch_fills_the_idle_nodes_before_it_asks_a_busy_one(nodes: list[Node]) -> None:
    for node in nodes[:-2]:
        placed(nodes, cores=2, peer=node.peer_id)
    keys = submit_tasks(nodes, 4)
    advance_deployments(keys)
    assert {bid.node for bid in Bid.objects.filter(request__deployment__in=keys)} == set(nodes[-2:])
    assert Allocation.objects.filter(deployment__in=keys).count() == 4


def test_nodes_loaded_in_one_batch_bid_with_their_own_figures(nodes: list[Node]) -> None:
    for number, node in enumerate(nodes):
        Node.objects.filter(pk=node.pk).update(hardware={"ram": {"size": 1 << 40}, "disk": {"size": 1 << 44}})
        Volume.objects.create(node=node, name="data", settled_bytes=number)
        for age_h, percent in ((1, number), (2, 99)):
            at = timezone.now() - timedelta(hours=age_h)
            UsageSample.objects.create(
                node=node, at=at, cpu_percent=percent, ram_used_bytes=0, disk_used_bytes=0
            )
    advance_deployments(submit_tasks(nodes, 6))
    bids = to_priced_bids(Bid.objects.all())
    assert len(bids) == 12
    for bid in bids:
        number = nodes.index(bid.node)
        assert bid.terms.load == number / 100
        assert bid.terms.free["disk_bytes"] == bid.node.onboarding.disk_bytes - number


def test_array_tasks_find_the_only_large_node_outside_their_shortlist(nodes: list[Node]) -> None:
    Onboarding.objects.filter(node=nodes[7]).update(cpu_centicores=1600)
    placed(nodes, peer=nodes[7].peer_id)
    keys = submit_tasks(nodes, 2, cores=6, series=SERIES)
    advance_deployments(keys)
    assert [(row.node, row.round) for row in Allocation.objects.filter(deployment__in=keys)] == [
        (nodes[7], 1)
    ] * 2


@pytest.mark.skipif(connection.vendor != "postgresql", reason="SQLite has one writer at a time")
@pytest.mark.django_db(transaction=True)
def test_two_batches_of_an_array_are_placed_side_by_side(nodes: list[Node]) -> None:
    keys = submit_tasks(nodes, 8, series=SERIES)

    def place_second_batch() -> None:
        try:
            advance_deployments(keys)  # as a sweep does, which cannot see that the first four are taken
        finally:
            connection.close()

    with ThreadPoolExecutor() as pool, transaction.atomic():
        advance_deployments(keys[:4])
        pool.submit(place_second_batch).result(timeout=60)
    assert len(set(Allocation.objects.values_list("node"))) == 8


def test_only_the_pinned_node_bids(nodes: list[Node]) -> None:
    assert placed(nodes, peer=nodes[-3].peer_id).allocations.get().node == nodes[-3]
    assert Bid.objects.count() == 1


def test_only_fitting_node_is_chosen_even_if_it_is_the_busiest(nodes: list[Node]) -> None:
    Onboarding.objects.filter(node=nodes[7]).update(cpu_centicores=800)
    placed(nodes, peer=nodes[7].peer_id)
    assert placed(nodes, cores=6).allocations.get().node == nodes[7]


def test_unplaced_deployment_has_a_refusal_from_every_node(nodes: list[Node]) -> None:
    assert not placed(nodes, cores=6).allocations.exists()
    assert Bid.objects.filter(request__round=1, verdict=Bid.Verdict.REFUSED).count() == COUNT


def test_all_nodes_are_asked_when_the_other_ensemble_nodes_are_already_placed(nodes):
    tree = factories.make_ensemble({name: factories.make_allocation("service") for name in ("one", "two")})
    tree["nodes"] = {name: {"allocations": [name]} for name in ("one", "two")}
    ensemble = parse_ensemble(json.dumps(tree)).ensemble
    assert compute_bid_limit(RequestedEnsemble.from_ensemble(ensemble, ["two"]), nodes) is None
