"""The page of messages that have not arrived: over all sites, filtered, paged, and what its buttons do."""

from datetime import timedelta
from typing import Any

import pytest
from django.db import connection
from django.test.utils import CaptureQueriesContext
from django.utils import timezone

from node.models import Outgoing, Peer
from node.outside import OUTSIDE
from node.peers.services.outgoing import REVOKE
from tests.support.web.remote_rows import create_known_site

pytestmark = pytest.mark.ci

PATH, ACT = "/peers/messages/", "/peers/messages/act/"


@pytest.fixture(autouse=True)
def unmeasured(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(OUTSIDE, "probe", None)


def kept(peer: Peer, number: int, **more: Any) -> Outgoing:
    values = {"behavior": "/x/notice", "payload": {}, "expires_at": timezone.now() + timedelta(days=1)} | more
    return Outgoing.objects.create(peer=peer, key=f"did:key:zIssuer#did:key:zHolder#{number}", **values)


def said(people: Any, query: str = "", who: str = "alice") -> str:
    answer = people.client(who).get(f"{PATH}{query}")
    assert answer.status_code == 200
    return str(answer.content.decode())


def test_undelivered_messages_of_all_sites_are_listed_with_abandoned_ones_first(people: Any) -> None:
    lab, desk = create_known_site("lab"), create_known_site("<desk>")
    waits = kept(lab, 1, last_error="connection refused", attempts=3)
    gone = kept(desk, 2, behavior=REVOKE, state="undelivered", ended_at=timezone.now())
    page = said(people)
    assert page.index(f'id="message-{gone.pk}"') < page.index(f'id="message-{waits.pk}"')
    words = (
        "&lt;desk&gt;",
        "revocation of a token",
        "zHolder",
        "connection refused",
        "1 undelivered, 1 waiting",
    )
    for text in words:
        assert text in page, text
    for query, row in (
        ("?state=undelivered", gone),
        ("?state=waiting", waits),
        (f"?site={lab.pk}", waits),
        ("?q=desk", gone),
        ("?q=refused", waits),
        ("?q=cap/revoke", gone),
    ):
        page = said(people, query)
        assert page.count('<tr id="message-') == 1 and f'id="message-{row.pk}"' in page, query
    assert "Nothing matches" in said(people, "?q=nowhere")
    assert said(people, "?site=9999999999999&state=x&page=77").count('<tr id="message-') == 2
    assert "1 not delivered" in people.client("alice").get("/peers/").content.decode()


def test_messages_are_hidden_without_permission_and_the_empty_page_is_explained(people: Any) -> None:
    kept(create_known_site("zanzibar"), 1, last_error="secret words")
    page = said(people, who="bob")
    assert "secret words" not in page and "zanzibar" not in page
    assert "/dms/node/peers/list" in page
    Outgoing.objects.all().delete()
    assert "Everything has arrived" in said(people)


def test_messages_can_be_resent_or_discarded_singly_or_by_page(people: Any) -> None:
    lab = create_known_site("lab")
    rows = [kept(lab, n, state="undelivered", ended_at=timezone.now()) for n in range(3)]
    client = people.client("alice")
    assert "Send these 3 again" in said(people)
    asked = {"id": [row.pk for row in rows[:2]] + [99999], "asked": "state=undelivered"}
    answer = client.post(ACT, asked, follow=True)
    assert answer.redirect_chain == [(f"{PATH}?state=undelivered", 302)]
    page = answer.content.decode()
    assert "2 messages are on the way again." in page and "no message 99999 waits here" in page
    assert Outgoing.objects.filter(state="waiting").count() == 2
    answer = client.post(ACT, {"id": rows[2].pk, "discard": "1"}, follow=True)
    assert "1 message is discarded." in answer.content.decode()
    assert set(Outgoing.objects.values_list("pk", flat=True)) == {rows[0].pk, rows[1].pk}
    people.client("bob").post(ACT, {"id": rows[0].pk, "discard": "1"})
    assert Outgoing.objects.filter(pk=rows[0].pk).exists()


def test_message_list_is_paginated_with_a_constant_query_count(people: Any) -> None:
    sites = [create_known_site(f"lab{n}") for n in range(4)]
    kept(sites[0], 0)
    said(people)
    with CaptureQueriesContext(connection) as few:
        said(people)
    for n in range(1, 120):
        kept(sites[n % 4], n)
    with CaptureQueriesContext(connection) as many:
        assert said(people).count('<tr id="message-') == 50
    assert len(many) <= len(few) + 1
    assert said(people, "?page=3").count('<tr id="message-') == 20
