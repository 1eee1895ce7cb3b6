"""The question of consent in the dashboard, and how pages, the admin and REST show a connection."""

import re

import pytest

from node.models import Onboarding
from node.peers.rules.consent import QUESTION
from node.peers.rules.invitations import InvitationLink
from node.peers.services.endpoint import load_endpoint_settings
from tests.support.endpoint_status import OWN_ADDRESS, build_link_of_home_site

pytestmark = [pytest.mark.ci, pytest.mark.usefixtures("endpoint")]


@pytest.fixture
def admin(people):
    return people.client("alice")


def save_settings(client, **fields):
    return client.post("/settings/", {"section": "connection", **fields})


def test_invitation_dialog_asks_for_connection_consent_once(admin):
    Onboarding.objects.all().delete()
    page = admin.get("/peers/").text
    assert QUESTION in page and re.search(r'value="anywhere"\s+checked', page)
    response = admin.post("/peers/invite/", {"pool": "1", "connect": "anywhere"})
    assert InvitationLink.parse(response.context["made"]["Link"]).endpoint == OWN_ADDRESS
    assert QUESTION not in response.text and "works only on this machine" not in response.text
    assert "offers no machine yet" in response.text


def test_join_dialog_stores_the_answer_only_with_the_confirmation(admin):
    form = {"link": build_link_of_home_site(), "connect": "off"}
    assert QUESTION in admin.post("/peers/join/", form).text
    assert load_endpoint_settings().mode == ""
    assert "has no public address" in admin.post("/peers/join/", form | {"yes": "1"}).text
    assert load_endpoint_settings().mode == "off"


def test_only_an_administrator_can_consent(people):
    assert people.client("bob").post("/peers/invite/", {"connect": "anywhere"}).status_code == 403
    assert load_endpoint_settings().mode == ""


def test_settings_store_mode_and_relays(admin, monkeypatch):
    assert save_settings(admin, relay_urls="relay").status_code == 422
    assert "contacts no relay" in save_settings(admin, relay_urls="https://relay.example.org").text
    assert load_endpoint_settings().mode == ""
    monkeypatch.setenv("DMS_RELAY_URLS", "https://other.example.org")
    assert "DMS_RELAY_URLS" in save_settings(admin, connection_mode="anywhere").text
    settings = load_endpoint_settings()
    assert (settings.mode, settings.relay_urls) == ("anywhere", ("https://other.example.org",))


@pytest.mark.parametrize(("is_direct", "path"), [(True, "direct"), (False, "relayed")])
def test_pages_and_rest_show_path_and_round_trip_but_no_key(admin, endpoint, is_direct, path):
    save_settings(admin, connection_mode="anywhere")
    peer = endpoint.connect_site("gaming-pc", is_direct=is_direct, rtt_ms=42)
    for url in ("/peers/", f"/peers/{peer.pk}/", "/admin/node/peer/"):
        page = admin.get(url).text
        assert (f"iroh, {path}" in page or f"{path}, 42 ms" in page) and "42" in page, url
        assert peer.endpoint_key not in page, url
    assert "iroh://" not in admin.get(f"/admin/node/peer/{peer.pk}/change/").text
    resource = admin.get(f"/api/v1/peers/{peer.did}/").json()
    assert (resource["way"], resource["path"], resource["rtt_ms"], resource["used_address"]) == (
        "iroh",
        path,
        42,
        "",
    )
