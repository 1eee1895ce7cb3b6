"""What the pages of deployments show of other sites: bids of every round, shares, the graph, and jobs."""

import itertools
import math
import random
import re
import time
from dataclasses import replace
from datetime import timedelta
from html import unescape
from typing import Any

import pytest
from django.db import connection
from django.test.utils import CaptureQueriesContext
from django.utils import timezone

from capabilities.key.rules.did import encode_did_key
from capabilities.key.rules.keys import PrivateKey
from capabilities.rules.times import ns_to_datetime
from capabilities.services import (
    add_root_anchor,
    ensure_peer_identity,
    grant_capabilities,
    remove_root_anchor,
)
from capabilities.token.rules.tokens import issue_token
from deployments.graph.rules import Curve, GraphEdge, Vertex, VertexAllocation, draw_ensemble_graph
from deployments.models import Deployment, Job, Part, Version
from deployments.remote.selectors import list_running_jobs
from node.models import ShownToken
from tests.support.deployments.factories import GIB
from tests.support.web.remote_rows import SpreadDeployment, create_known_site, create_remote_node

pytestmark = pytest.mark.ci


@pytest.fixture
def spread(people: Any) -> SpreadDeployment:
    """A deployment over two sites."""
    return SpreadDeployment(people)


def page_of(spread: SpreadDeployment, query: str = "", name: str = "bob", tab: str = "details/") -> str:
    answer = spread.people.client(name).get(f"/deployments/{spread.deployment.pk}/{tab}{query}")
    assert answer.status_code == 200
    return str(answer.content.decode())


def section(page: str, key: str) -> str:
    """Return the words of one section of a page."""
    found = re.search(rf'<section[^>]*id="{key}".*?</section>', page, re.DOTALL)
    assert found, key
    return " ".join(unescape(re.sub(r"<[^>]*>", " ", found[0])).split())


def test_latest_bidding_round_shows_bidders_costs_and_reasons(spread: SpreadDeployment) -> None:
    words = section(page_of(spread), "bids")
    for text in (
        "round 2", "round 1", "rack-7 lab", "0.85", "rtt 0.25", "balance 0.10", "the least cost of 2 bids", "Chosen",
        "GPU memory is too small (141 GiB wanted, 80 GiB available)", "port 80 is taken", "weights: price 4 · rtt 1",
        "no connection", "it is <late>", "No bid",
    ):  # fmt: skip
        assert text in words
    assert "price 0.00" not in words
    assert "dearer in the first round" not in words
    earlier = section(page_of(spread, "?round=1"), "bids")
    assert "dearer in the first round" in earlier and "the least cost of 2 bids" not in earlier
    assert "the least cost of 2 bids" in section(page_of(spread, "?round=nonsense"), "bids")


def test_remote_part_is_shown_with_its_errors(spread: SpreadDeployment) -> None:
    words = section(page_of(spread), "parts")
    for text in ("lab", "round 2", "back", "In use", "no route to it", "3 tries without an answer"):
        assert text in words
    Part.objects.update(lost_at=timezone.now(), problem={"detail": "port 80 is taken"}, trouble="")
    page = page_of(spread)
    assert "Not answering" in section(page, "parts") and "port 80 is taken" in section(page, "parts")
    assert "Not answering" in section(page, "ensemble")


def test_ensemble_is_shown_as_a_graph_and_as_tables(spread: SpreadDeployment) -> None:
    page = page_of(spread)
    words = section(page, "ensemble")
    assert "2 groups, 1 edge" in words
    assert "back rack-7 of lab Unhealthy db unhealthy" in words
    assert "front – back ≤ 10 ms 9.4 ms near" in words
    assert page.count('<svg class="graph') == 2
    assert "9.4 of 10 ms" in page
    assert "style=" not in page


def test_nodes_of_other_sites_are_not_linked(spread: SpreadDeployment) -> None:
    for page in (page_of(spread), page_of(spread, tab="")):
        assert f"/nodes/{spread.node.pk}/" not in page
        assert f"/nodes/{spread.people.node.pk}/" in page
    assert "stops 2 services on 2 machines of 1 other site" in page.lower()


def test_query_count_does_not_grow_with_the_number_of_sites(spread: SpreadDeployment) -> None:
    page_of(spread)
    with CaptureQueriesContext(connection) as few:
        page_of(spread)
    for number in range(10):
        peer = create_known_site(f"lab{number}")
        spread.bid(
            spread.request, create_remote_node(peer, f"n{number}"), "back", "lost", why={"message": "dearer"}
        )
        Part.objects.create(deployment=spread.deployment, site=peer.did, epoch=2)
    with CaptureQueriesContext(connection) as many:
        page_of(spread)
    assert len(many) <= len(few)


def test_provider_page_lists_only_local_allocations(spread: SpreadDeployment) -> None:
    page = spread.people.client("alice").get("/jobs/").content.decode()
    assert "web (" in page
    assert "db (" not in page


@pytest.fixture
def job(spread: SpreadDeployment) -> Deployment:
    """The same deployment, as if the other site orchestrated it."""
    Deployment.objects.filter(pk=spread.deployment.pk).update(site=spread.peer.did)
    Job.objects.create(
        deployment_id=spread.deployment.pk,
        site=spread.peer.did,
        epoch=2,
        lease_s=90.0,
        trouble="no way",
        tries=2,
    )
    granted = {"cpu": {"cores": 0.5}, "ram": {"size": GIB}, "disk": {"size": 2 * GIB}}
    spread.deployment.allocations.filter(node__site="").update(granted=granted)
    spread.deployment.allocations.exclude(node__site="").delete()
    return Deployment.objects.get(pk=spread.deployment.pk)


def test_job_page_shows_its_origin_site_and_committed_resources(
    spread: SpreadDeployment, job: Deployment
) -> None:
    page = page_of(spread, name="alice")
    words = section(page, "job")
    for text in (
        "lab",
        "no way (2 reports without an answer)",
        "front.web: 0.5 cores, 1 GiB, 2 GiB disk",
        "Lease",
    ):
        assert text in words
    assert f"/peers/{spread.peer.pk}/" in page
    assert "The site that has sent it is informed" in page
    assert ">from lab<" in page
    assert ">from lab<" in spread.people.client("alice").get("/jobs/").content.decode()


def test_provider_cannot_redeploy_a_job_of_another_site(spread: SpreadDeployment) -> None:
    again = f"/deployments/new/?again={spread.deployment.pk}"
    client = spread.people.client("alice")
    assert again in page_of(spread, name="alice")
    assert client.get(again).status_code == 200
    Deployment.objects.filter(pk=spread.deployment.pk).update(site=spread.peer.did)
    page = page_of(spread, name="alice")
    assert again not in page and "/change/" not in page
    assert client.get(again).status_code == 404


def test_job_list_shows_the_token_that_authorizes_another_site(
    spread: SpreadDeployment, job: Deployment
) -> None:
    owner = ensure_peer_identity(spread.peer.did)
    job.allocations.update(owner=owner)
    node = spread.people.node.identity
    assert list_running_jobs(spread.people.identity("alice"))[0].by == "no valid token"
    grant_capabilities(node, owner.did, ["/dms/deployment"], timedelta(hours=1))
    (listed,) = list_running_jobs(spread.people.identity("alice"))
    assert listed.allowed and listed.by.startswith("token ")


def test_job_authorized_by_a_token_chain_names_the_root_issuer(
    spread: SpreadDeployment, job: Deployment
) -> None:
    owner = ensure_peer_identity(spread.peer.did)
    key = PrivateKey.generate()
    organisation = ensure_peer_identity(encode_did_key(key.public), lambda _: "the institute")
    job.allocations.update(owner=owner)
    ends_ns = time.time_ns() + 3600 * 10**9
    token = issue_token(key, action="delegate", subject=owner.did, capabilities=["/dms"], expires_ns=ends_ns)
    ShownToken.objects.create(subject=owner.did, text=token.text(), expires_at=ns_to_datetime(ends_ns))
    add_root_anchor(organisation.did)
    (listed,) = list_running_jobs(spread.people.identity("alice"))
    assert listed.allowed
    assert listed.by == "a token from the institute, which came with the request"
    remove_root_anchor(organisation.did)
    assert list_running_jobs(spread.people.identity("alice"))[0].by == "no valid token"


def test_sites_with_the_same_name_get_a_did_suffix_on_every_page(spread: SpreadDeployment) -> None:
    other = create_known_site()
    words = page_of(spread)
    for key in ("bids", "parts", "ensemble", "instances"):
        assert f"(…{spread.peer.did[-6:]})" in section(words, key), key
    assert f"(…{spread.peer.did[-6:]})" in section(page_of(spread, tab=""), "allocations")
    assert f"(…{other.did[-6:]})" not in section(words, "parts")
    listed = spread.people.client("bob").get("/deployments/").content.decode()
    assert f"rack-7 of lab (…{spread.peer.did[-6:]})" in listed


def test_lists_show_the_location_and_origin_site_of_a_job(spread: SpreadDeployment, job: Deployment) -> None:
    spread.people.deploy("alice")
    client = spread.people.client("alice")
    page = client.get("/deployments/").content.decode()
    assert ">from lab<" in page
    assert len(client.get("/deployments/").context["listing"].rows) == 2
    (row,) = client.get("/deployments/?site=jobs").context["listing"].rows
    assert (row.job_of, row.where) == ("lab", f"{spread.people.node.name} · 1 of 1 running")
    (row,) = client.get("/deployments/?site=here").context["listing"].rows
    assert row.job_of == ""
    found = client.get("/api/v1/deployments/", {"site": spread.peer.did}).json()["items"]
    assert [item["job_of"] for item in found] == ["lab"]


def test_a_spread_deployment_is_listed_with_its_nodes(spread: SpreadDeployment) -> None:
    (row,) = spread.people.client("bob").get("/deployments/").context["listing"].rows
    assert row.where == f"{spread.people.node.name}, rack-7 of lab · 2 of 2 running"


@pytest.mark.parametrize(
    ("edge", "state", "label"),
    [
        (GraphEdge(1, "a", "b", 10, 0, 3.1), "kept", "3.1 of 10 ms"),
        (GraphEdge(1, "a", "b", 10, 0, 9.4), "near", "9.4 of 10 ms"),
        (GraphEdge(1, "a", "b", 10, 0, 10.4), "broken", "10.4 of 10 ms"),
        (GraphEdge(1, "a", "b", 10, 0, None, "no connection"), "broken", "≤ 10 ms"),
        (GraphEdge(1, "a", "b", 0, 100), "not measured", "≥ 100 Kbit/s"),
        (GraphEdge(1, "a", "b", 0, 100, 3.1, "", 250.4), "kept", "250 of 100 Kbit/s"),
        (GraphEdge(1, "a", "b", 10, 100, 3.1, "", 99.4), "broken", "3.1 of 10 ms, 99 of 100 Kbit/s"),
        (GraphEdge(1, "a", "b", 0, 100, 0.0, "", math.inf), "kept", "≥ 100 Kbit/s"),
    ],
)
def test_graph_edge_has_the_expected_state_and_label(edge: GraphEdge, state: str, label: str) -> None:
    assert (edge.state, edge.label) == (state, label)


def along(first: Curve, second: Curve) -> bool:
    """Whether two curves lie on each other anywhere, so that nobody could tell which goes where."""
    for (a, b), (c, d) in itertools.product(
        itertools.pairwise(first.points), itertools.pairwise(second.points)
    ):
        for axis in (0, 1):
            level = {point[axis] for point in (a, b, c, d)}
            ends = [sorted((one[1 - axis], other[1 - axis])) for one, other in ((a, b), (c, d))]
            if len(level) == 1 and min(ends[0][1], ends[1][1]) > max(ends[0][0], ends[1][0]):
                return True
    return False


@pytest.mark.parametrize("seed", range(4))
@pytest.mark.parametrize("columns", [1, 2, 5])
def test_twenty_nodes_and_their_edges_do_not_overlap(columns: int, seed: int) -> None:
    vertices = [
        Vertex(f"n{number}", "", "running", (VertexAllocation("a", "running"),) * (number % 7))
        for number in range(20)
    ]
    chance = random.Random(seed)
    edges = [GraphEdge(number, f"n{number % 20}", f"n{chance.randrange(20)}", 10) for number in range(30)]
    drawn = draw_ensemble_graph(vertices, edges, columns=columns, box_width=168)
    for one in drawn.boxes:
        assert one.x >= 0 and one.x + drawn.box_width <= drawn.width
        assert one.y >= 0 and one.y + drawn.box_height <= drawn.height
        assert len(one.parts) + one.more == len(one.vertex.parts)
        for other in drawn.boxes:
            apart = abs(one.x - other.x) >= drawn.box_width or abs(one.y - other.y) >= drawn.box_height
            assert one is other or apart
    for first, second in itertools.combinations(drawn.curves, 2):
        assert abs(first.x - second.x) > 20 or abs(first.y - second.y) >= 14
    for curve in drawn.curves:
        assert 20 <= curve.x <= drawn.width - 20 and 0 <= curve.y <= drawn.height
        for (x1, y1), (x2, y2) in itertools.pairwise(curve.points):
            assert x1 == x2 or y1 == y2
            assert min(x1, x2) >= 0 and max(x1, x2) <= drawn.width
            for box in drawn.boxes:
                right, bottom = box.x + drawn.box_width, box.y + drawn.box_height
                over = (
                    max(x1, x2) > box.x
                    and min(x1, x2) < right
                    and max(y1, y2) > box.y
                    and min(y1, y2) < bottom
                )
                assert not over, (curve.label, box.vertex.name)
    for first, second in itertools.combinations(drawn.curves, 2):
        assert not along(first, second), (first.label, second.label)
    assert {curve.label for curve in drawn.curves} == {
        str(edge.number) for edge in edges if edge.source != edge.target
    }


def test_site_names_are_links_only_for_users_who_may_open_them(spread: SpreadDeployment) -> None:
    for name, offered in (("alice", True), ("bob", False)):
        page = page_of(spread, name=name)
        assert (f"/peers/{spread.peer.pk}/" in page) is offered
        assert "lab" in section(page, "parts") and "rack-7 lab" in section(page, "bids")
        reached = spread.people.client(name).get(f"/peers/{spread.peer.pk}/").status_code
        assert (reached == 200) is offered


def test_bids_are_paginated_and_filtered_while_the_graph_uses_all_of_them(spread: SpreadDeployment) -> None:
    for number in range(60):
        spread.bid(
            spread.request,
            create_remote_node(spread.peer, f"n{number:02}"),
            "aaa",
            "lost",
            why={"message": "dearer"},
        )
    first = page_of(spread)
    assert first.count('<tr id="bid-') == 25
    assert "all 63" in first and "lost 60" in first and "62 of 63 offered" in first
    assert "back rack-7 of lab" in section(first, "ensemble")
    second = page_of(spread, "?bids=3")
    assert second.count('<tr id="bid-') == 13 and "no connection" not in second
    won = section(page_of(spread, "?verdict=won&bids=nonsense"), "bids")
    assert "the least cost of 2 bids" in won and "dearer" not in won


def test_offer_from_a_round_that_placed_nothing_is_shown_as_not_chosen(spread: SpreadDeployment) -> None:
    spread.bid(spread.request, create_remote_node(spread.peer, "late"), "back", "offered")
    assert "placed nothing" not in section(page_of(spread), "bids")
    spread.request.decided = True
    spread.request.save(update_fields=["decided"])
    words = section(page_of(spread), "bids")
    assert "Not chosen this bidding round placed nothing" in words


def test_unplaced_deployment_has_no_usage_or_log_panel(spread: SpreadDeployment) -> None:
    assert 'id="stats"' in page_of(spread, tab="usage/") and "dms/log.js" in page_of(spread, tab="logs/")
    spread.deployment.allocations.all().delete()
    Deployment.objects.filter(pk=spread.deployment.pk).update(status="Failed")
    page = "".join(page_of(spread, tab=tab) for tab in ("", "logs/", "usage/"))
    assert 'id="stats"' not in page and 'id="log"' not in page and "dms/log.js" not in page


def test_allocation_on_a_lost_site_is_never_shown_as_running(spread: SpreadDeployment) -> None:
    client = spread.people.client("bob")
    assert "Not answering" not in page_of(spread) + client.get("/deployments/").content.decode()
    Part.objects.update(lost_at=timezone.now())
    page = page_of(spread, tab="")
    words = section(page, "allocations")
    assert "Not answering" in words and "it ran when this site last heard from lab" in words
    assert words.count("Running") == 1
    assert words.count("Restart") == 1
    assert "Not answering" in page[page.index("<h1") : page.index("</h1>")]
    (row,) = client.get("/deployments/").context["listing"].rows
    assert (row.running, row.lost) == (1, 1) and row.where.endswith("1 of 2 running, 1 out of contact")
    assert replace(row, running=0, lost=2).progress == "may still be running"
    assert "Not answering" in client.get("/deployments/").content.decode()
    # Once it has ended nothing of it is lost any more.
    Part.objects.update(state=Part.State.ENDED)
    assert "Not answering" not in page_of(spread)


def test_large_ensemble_graph_scrolls_and_long_ids_are_shortened(spread: SpreadDeployment) -> None:
    peer_id = "12D3KooWMZuwA9iZck4W1jpbvQrRSe38NTrL4un57NuYfR9xsvfw"
    reason = {"check": "peer", "message": "pinned to another machine", "needed": peer_id, "available": "none"}
    Deployment.objects.filter(pk=spread.deployment.pk).update(reasons=[reason], status="Failed")
    assert "Groups and edges of" not in page_of(spread)
    words = section(page_of(spread, tab=""), "reasons")
    assert "12D3…svfw" in words and peer_id not in words
    spread.deployment.ensemble["V1"]["nodes"] |= {f"n{number}": {} for number in range(12)}
    Version.objects.update(ensemble=spread.deployment.ensemble)
    assert 'aria-label="Groups and edges of wide"' in page_of(spread)
