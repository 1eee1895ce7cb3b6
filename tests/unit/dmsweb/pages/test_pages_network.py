"""What the pages of peers say of the network: state with its reason, score with reasons, bans, ways, topics."""

import pytest
from django.db import connection
from django.test.utils import CaptureQueriesContext

from capabilities.key.rules.did import decode_did_key
from node.models import Peer
from node.outside import OUTSIDE
from tests.support.node.fake_p2p_host import create_known_sites, install_fake_host, make_fake_host

pytestmark = pytest.mark.ci


@pytest.fixture(autouse=True)
def somewhere(monkeypatch):
    monkeypatch.setenv("DMS_ADVERTISE", "http://127.0.0.1:8765")
    monkeypatch.delenv("DMS_P2P", raising=False)
    monkeypatch.setattr(OUTSIDE, "probe", None)


def said(answer) -> str:
    assert answer.status_code == 200
    return str(answer.content.decode())


def row(page: str, peer: Peer) -> str:
    return page.split(f'id="peer-{peer.pk}"')[1].split("</tr>")[0]


def test_table_shows_the_connection_state_of_each_site(people):
    peers = create_known_sites(14)
    with install_fake_host(make_fake_host(peers)):
        page = said(people.client("alice").get("/peers/"))
    for text in ("Online", "it answered at the last try", "connected", "hello, status", "5.0", "1 ms"):
        assert text in row(page, peers[0]), text
    assert "not connected" in row(page, peers[8])
    banned = row(page, peers[10])
    for text in ("Banned", "-2890.0", "ends", "messages that are malformed: 2, worth -2890"):
        assert text in banned, text


@pytest.mark.parametrize(("state", "found"), [("reachable", 19), ("blocked", 1)])
def test_table_is_filtered_by_state(people, state, found):
    peers = create_known_sites(20)
    Peer.objects.filter(pk=peers[9].pk).update(blocked_at=peers[9].last_seen_at)
    with install_fake_host(make_fake_host(peers)):
        client = people.client("alice")
        assert said(client.get(f"/peers/?state={state}")).count('id="peer-') == found
        assert "Nothing matches" in said(client.get("/peers/?state=unreachable"))


def test_without_a_libp2p_host_the_table_uses_stored_state_and_does_not_mention_it(people, monkeypatch):
    peers = create_known_sites(2)
    Peer.objects.filter(pk=peers[1].pk).update(last_error="no way", last_error_at=peers[0].last_seen_at)
    client = people.client("alice")
    page = said(client.get("/peers/"))
    assert "libp2p host" not in page and "Score" not in page
    assert "Online" in row(page, peers[0])
    assert "no way" in row(page, peers[1])
    assert said(client.get("/peers/?state=reachable")).count('id="peer-') == 1
    page = said(client.get(f"/peers/{peers[0].pk}/"))
    assert "libp2p host" not in page and "Score" not in page
    monkeypatch.setenv("DMS_P2P", "on")
    assert "this site uses only HTTPS" in said(client.get("/peers/"))
    assert "The libp2p host counts the scores" in said(client.get(f"/peers/{peers[0].pk}/"))


def test_the_page_of_a_site_explains_its_score(people):
    peers = create_known_sites(14)
    with install_fake_host(make_fake_host(peers)):
        client = people.client("alice")
        page = said(client.get(f"/peers/{peers[10].pk}/"))
        good = said(client.get(f"/peers/{peers[0].pk}/"))
    for text in (
        "Banned",
        "The ban ends",
        "Messages that are malformed",
        "-2890.0",
        "Its messages are ignored",
    ):
        assert text in page, text
    for text in ("/nunet/hello", "It greets, and answers a greeting", "It takes part"):
        assert text in good, text
    assert "banned" not in good.lower()


def test_hundreds_of_sites_cost_no_more_queries_than_ten(people):
    client = people.client("alice")

    def asked(count: int) -> int:
        Peer.objects.all().delete()
        with install_fake_host(make_fake_host(create_known_sites(count))):
            said(client.get("/peers/"))
            with CaptureQueriesContext(connection) as queries:
                said(client.get("/peers/"))
        return len(queries)

    few = asked(20)
    assert asked(300) <= few + 1


def card(page: str) -> str:
    return page.split('id="network"')[1].split("</section>")[0]


def test_other_sites_page_summarizes_the_network(people):
    peers = create_known_sites(20)
    stranger = peers[16]
    host = make_fake_host(peers)
    Peer.objects.filter(pk=stranger.pk).delete()
    with install_fake_host(host):
        page = card(said(people.client("alice").get("/peers/")))
        assert 'id="network"' not in said(people.client("bob").get("/peers/"))
    for text in (
        "19 peers",
        "19 online",
        "and 1 unknown site in the network",
        "19 by libp2p",
        "connected to 14 sites",
        "4 wrongly signed",
        "1200 beyond its sender&#x27;s rate",
        "4000 accepted",
        "lab010",
        "messages that are malformed",
        "its score is -2890",
    ):
        assert text in page, text


def test_banned_peer_is_shown_even_if_no_site_is_known(people):
    (flooder,) = create_known_sites(11)[10:]
    host = make_fake_host([*Peer.objects.order_by("pk")])
    host.answers |= {"peers": {}}
    Peer.objects.all().delete()
    with install_fake_host(host):
        page = card(said(people.client("alice").get("/peers/")))
    assert decode_did_key(flooder.did).peer_id()[-6:] in page
    assert "its score is -2890" in page


def test_machines_page_explains_how_to_join_when_no_site_is_known(people):
    assert "one site invites and the other joins" in said(people.client("alice").get("/nodes/"))


def test_topology_data_has_the_sites_and_measured_links(people):
    peers = create_known_sites(14)
    Peer.objects.filter(pk=peers[8].pk).update(rtt_ms=None)
    client = people.client("alice")
    with install_fake_host(make_fake_host(peers)):
        drawn = client.get("/peers/topology/sites/").json()
        page = said(client.get("/peers/topology/"))
        assert people.client("bob").get("/peers/topology/sites/").json()["sites"] == []
        assert "/dms/node/peers/list" in said(people.client("bob").get("/peers/topology/"))
    sites = {one["name"]: one for one in drawn["sites"]}
    assert len(sites) == 14
    first = sites["lab000"]
    assert (first["state"], first["colour"], first["rtt_ms"]) == ("reachable", "green", 1.0)
    assert first["url"] == f"/peers/{peers[0].pk}/"
    assert sites["lab008"]["rtt_ms"] is None
    assert (sites["lab010"]["colour"], sites["lab010"]["banned"]) == ("red", True)
    for text in ("14 online", "13 of 14 links measured"):
        assert text in page, text


def test_empty_topology_shows_a_notice_and_still_loads_the_drawing(people):
    page = said(people.client("alice").get("/peers/topology/"))
    assert "No other sites yet" in page.split('id="topology-states"')[1].split("</section>")[0]
    assert 'id="topology"' in page and "dms/topology.js" in page
