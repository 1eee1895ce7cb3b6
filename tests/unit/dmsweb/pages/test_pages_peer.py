"""The table of known sites, and the page of one: what is shown to whom, and what the buttons do."""

from datetime import timedelta

import pytest
from django.db import connection
from django.test.utils import CaptureQueriesContext
from django.utils import timezone

from node.models import Outgoing, Peer, PeerEvent
from node.outside import OUTSIDE
from node.peers.services.peers import upsert_peer
from tests.support.node.fake_site import FakeSite

pytestmark = pytest.mark.ci


@pytest.fixture(autouse=True)
def somewhere(monkeypatch):
    monkeypatch.setenv("DMS_ADVERTISE", "http://127.0.0.1:8765")
    monkeypatch.setattr(OUTSIDE, "probe", None)


def said(answer) -> str:
    assert answer.status_code == 200
    return str(answer.content.decode())


def many(count: int) -> None:
    Peer.objects.bulk_create(
        Peer(
            did=f"did:key:zMany{n:05}", name=f"lab{n:05}", via="hello", addresses=[f"https://lab{n}.example"]
        )
        for n in range(count)
    )


def test_the_table_is_filtered_and_paged(people):
    many(120)
    now = timezone.now()
    Peer.objects.filter(name="lab00003").update(last_seen_at=now, version="1.2.3", rtt_ms=12.4)
    Peer.objects.filter(name="lab00004").update(last_error="no way", last_error_at=now)
    Peer.objects.filter(name="lab00005").update(blocked_at=now)
    client = people.client("alice")
    first = said(client.get("/peers/"))
    assert first.count('id="peer-') == 50
    assert "of 120" in first
    assert said(client.get("/peers/?page=3")).count('id="peer-') == 20
    for asked, name in (
        ("state=reachable", "lab00003"),
        ("state=unreachable", "lab00004"),
        ("state=blocked", "lab00005"),
        ("q=lab00077", "lab00077"),
        ("q=https://lab78.ex", "lab00078"),
        ("q=1.2.3", "lab00003"),
    ):
        page = said(client.get(f"/peers/?{asked}"))
        assert page.count('id="peer-') == 1, asked
        assert name in page
    assert "12 ms" in said(client.get("/peers/?q=lab00003"))
    assert "Nothing matches" in said(client.get("/peers/?q=nowhere"))
    assert said(client.get("/peers/?state=unknown&page=9")).count('id="peer-') == 17
    for peer in Peer.objects.all():
        (wanted,) = [
            state for state in ("reachable", "unreachable", "unknown", "blocked") if state == peer.state
        ]
        assert wanted


def test_site_table_query_count_is_constant(people):
    client = people.client("alice")

    def asked() -> int:
        with CaptureQueriesContext(connection) as queries:
            said(client.get("/peers/"))
        return len(queries)

    many(10)
    asked()
    few = asked()
    Peer.objects.all().delete()
    many(300)
    assert asked() <= few + 1  # how many there are is counted once there is more than a page


def test_site_page_shows_history_and_pending_messages(people):
    other = FakeSite(name="<b>lab</b>")
    peer = upsert_peer(other.record(tls="a" * 64), Peer.Via.JOINED)
    now = timezone.now()
    for n in range(30):
        kind = PeerEvent.Kind.FAILED if n % 10 == 9 else PeerEvent.Kind.HELLO
        rtt = None if n % 10 == 9 else 3.25 + n
        PeerEvent.objects.create(
            peer=peer,
            kind=kind,
            rtt_ms=rtt,
            text="it broke" if rtt is None else "",
            at=now - timedelta(minutes=n),
        )
    row = Outgoing.objects.create(
        peer=peer,
        key="k",
        behavior="/x/notice",
        payload={},
        expires_at=now - timedelta(days=1),
        state="undelivered",
        attempts=7,
        last_error="nobody there",
    )
    client, path = people.client("alice"), f"/peers/{peer.pk}/"
    page = said(client.get(path))
    for text in (
        "&lt;b&gt;lab",
        other.did[-6:],
        "a" * 64,
        "nobody there",
        "Undelivered",
        "it broke",
        "of 30",
    ):
        assert text in page, text
    assert said(client.get(f"{path}?kind=failed")).count("it broke") == 3
    found = client.get(f"{path}rtt/?window=day").json()
    assert len(found["at"]) == 30
    assert found["series"][0]["values"].count(None) == 3
    assert len(client.get(f"{path}rtt/?window=hour").json()["at"]) == 30
    client.post(f"{path}messages/{row.pk}/")
    row.refresh_from_db()
    assert row.state == "waiting"
    client.post(f"{path}messages/{row.pk}/", {"discard": "1"})
    assert not Outgoing.objects.exists()
    assert people.client("bob").get(path).status_code == 404
    assert people.client("bob").get(f"{path}rtt/").status_code == 404
    assert client.get("/peers/99999/").status_code == 404


def test_a_site_is_blocked_with_a_reason_and_unblocked(people):
    peer = upsert_peer(FakeSite(name="lab").record(), Peer.Via.JOINED)
    client, path = people.client("alice"), f"/peers/{peer.pk}/"
    assert people.client("bob").post(f"{path}block/").status_code == 404
    client.post(f"{path}block/", {"reason": "it floods us"})
    page = said(client.get(path))
    assert "it floods us" in page
    assert "Unblock" in page
    assert "<span>Blocked</span>" in said(client.get("/peers/"))
    client.post(f"{path}block/", {"off": "1"})
    assert Peer.objects.get().blocked_at is None
    assert "is not blocked" in said(client.post(f"{path}block/", {"off": "1"}, follow=True))
