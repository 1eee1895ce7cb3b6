"""The pages of other sites and of jobs: what is offered to whom, and what the buttons do."""

import pytest
from django.test import Client

from capabilities.models import Token
from capabilities.services import revoke_issued_token
from deployments.engine.advance import deployment_advance
from deployments.models import Allocation, Deployment
from node.models import Invitation, Peer
from node.outside import OUTSIDE
from node.peers.rules.invitations import InvitationLink
from node.peers.services.peers import upsert_peer
from tests.support.node.fake_site import FakeSite

pytestmark = pytest.mark.ci


@pytest.fixture(autouse=True)
def somewhere(monkeypatch):
    monkeypatch.setenv("DMS_ADVERTISE", "http://127.0.0.1:8765")
    monkeypatch.setattr(OUTSIDE, "probe", None)


def said(answer) -> str:
    return str(answer.content.decode())


def test_empty_sites_page_offers_inviting_only_with_permission(people):
    page = said(people.client("alice").get("/peers/"))
    assert "No other sites yet" in page and "Invite a site" in page
    assert 'href="/peers/"' in page
    page = said(people.client("bob").get("/peers/"))
    assert "/dms/node/peers/list" in page
    assert "Create a link" not in page
    assert 'href="/peers/"' not in said(people.client("bob").get("/"))
    assert Client().get("/peers/").status_code == 302


def test_invitation_is_created_shown_once_and_revoked(people):
    client = people.client("alice")
    page = said(client.post("/peers/invite/", {"note": "lab", "days": "2", "can": ["/dms/node/resources"]}))
    row = Invitation.objects.get()
    assert (row.note, row.state) == ("lab", "open")
    link = page.split('id="invitation-link"')[1].split(">")[1].split("<")[0]
    assert InvitationLink.parse(link).holder == row.did
    assert "invitation-link" not in said(client.get("/peers/invite/"))
    again = said(client.get("/peers/"))
    assert "invitation-link" not in again
    assert "lab" in again
    client.post(f"/peers/invitations/{row.pk}/end/")
    row.refresh_from_db()
    assert row.state == "ended"
    assert client.post("/peers/invite/", {"days": "x"}).status_code == 422
    assert client.post("/peers/invite/", {"days": "4000"}).status_code == 400


def test_invalid_invitation_link_is_refused_on_the_page(people):
    answer = people.client("alice").post("/peers/join/", {"link": "http://127.0.0.1:1/join/#x"})
    assert answer.status_code == 400
    assert 'role="alert"' in said(answer)
    assert people.client("bob").post("/peers/join/", {"link": "x"}).status_code == 403
    assert people.client("alice").get("/peers/join/").status_code == 302


def test_join_landing_page_is_public_and_not_cached(people):
    answer = Client().get("/join/")
    assert answer.status_code == 200
    assert "./dms machines join" in said(answer)
    assert answer["Cache-Control"].count("no-store") == 1


def test_known_site_is_shown_and_can_be_removed(people):
    other = FakeSite(name="<b>lab</b>")
    upsert_peer(other.record(), Peer.Via.JOINED)
    Peer.objects.update(clock_offset_ms=15_000, last_error="no connection", last_error_at="2026-01-01T00:00Z")
    client = people.client("alice")
    page = said(client.get("/peers/"))
    assert "&lt;b&gt;lab" in page
    assert "15 s ahead of ours" in page
    assert "no connection" in page
    people.client("bob").post("/peers/end/", {"did": other.did})
    assert Peer.objects.exists()
    client.post("/peers/end/", {"did": other.did})
    assert not Peer.objects.exists()


def test_jobs_page_shows_owner_and_token_and_can_stop_a_job(people):
    deployment = people.deploy("bob")
    deployment_advance(deployment.pk)
    assert Allocation.objects.filter(deployment=deployment).exists()
    page = said(people.client("alice").get("/jobs/"))
    token = Token.objects.get(subject=people.identity("bob").did, revoked_at=None)
    assert "of-bob" in page
    assert f"token {token.pk}" in page
    assert "of-bob" not in said(people.client("charlie").get("/jobs/"))
    assert people.client("charlie").post(f"/jobs/{deployment.pk}/stop/").status_code == 404
    revoke_issued_token(token)
    assert "no valid token" in said(people.client("alice").get("/jobs/"))
    assert people.client("alice").post(f"/jobs/{deployment.pk}/stop/").status_code == 302
    assert Deployment.objects.get().stopping


def test_empty_jobs_page_shows_an_explanation(people):
    assert "Nothing runs here" in said(people.client("bob").get("/jobs/"))
