"""`machines connection`, the questions that `invite --pool` and `join` ask, and a laptop's side of them."""

import io
import json
import os
import sys
from dataclasses import replace
from unittest.mock import Mock

import pytest
from django.utils import timezone

from capabilities.models import AuditEntry
from capabilities.rules.refusal import Refusal
from capabilities.rules.statements import PlainText
from deployments.remote.services.goodbye import record_goodbye
from dmsweb.cli import doctor
from dmsweb.cli.machines.connection import list_consent_options
from dmsweb.client import errors, joining
from dmsweb.client.agent.settings import load_connection_settings, save_connection_settings
from dmsweb.client.connections import build_timeout_refusal
from dmsweb.client.saved_login import list_joined_sites
from dmsweb.client.transport import Transport
from dmsweb.home import Home
from node.actors import invocation
from node.models import Computer, Invitation, Onboarding
from node.peers.rules.consent import QUESTION, SET_CONNECTION
from node.peers.rules.endpoint import ConnectionMode, EndpointSettings
from node.peers.rules.invitations import InvitationLink
from node.peers.services.endpoint import load_endpoint_settings
from node.peers.services.peers import record_peer_failure, record_peer_seen
from tests.support.endpoint_status import OWN_ADDRESS, build_link_of_home_site
from tests.support.friend_sites import run_joined_site

pytestmark = [pytest.mark.ci, pytest.mark.usefixtures("endpoint")]
# The site handles a link in another thread.
redeems_link = pytest.mark.django_db(transaction=True, databases=["default", "nonces"])


@pytest.fixture(autouse=True)
def home(tmp_path):
    """The home of `dms`, in which a site has run."""
    home = Home(tmp_path)
    home.path("secrets").mkdir()
    home.path("secrets", "cli-token").touch()
    return home


@pytest.fixture
def laptop(dms, tmp_path, monkeypatch):
    """A home that does not exist yet. Its requests to join reach the site in this process, without an agent."""

    def receive_request(transport, path, body):
        if not transport.endpoint:
            raise Refusal("connection_refused", f"{transport.url} refuses the connection")
        return invocation.receive(body).to_json()

    monkeypatch.setattr(Transport, "post_bytes", receive_request)
    monkeypatch.delenv("DMS_RELAY_URLS", raising=False)
    return Home(tmp_path / "laptop" / ".dms")


@pytest.fixture
def link(dms, laptop, monkeypatch):
    """A link of the site. After this, `dms` runs on the laptop."""
    response = json.loads(dms("machines invite --pool --connect anywhere --yes --json"))
    monkeypatch.setenv("DMS_HOME", str(laptop.root))
    return response["Link"]


@pytest.fixture
def type_at_terminal(monkeypatch, dms):
    def type_keys(keys):
        monkeypatch.setattr(sys, "stdin", io.StringIO(keys))
        for stream in (sys.stdin, sys.stderr):
            monkeypatch.setattr(stream, "isatty", lambda: True)

    return type_keys


def test_connection_shows_mode_relay_addresses_and_sites(dms, endpoint):
    assert "mode: off, because nobody has chosen one yet" in dms("machines connection")
    assert "third party" in dms("machines connection anywhere")
    assert AuditEntry.objects.filter(path=SET_CONNECTION).count() == 1
    endpoint.connect_site("gaming-pc", is_direct=False, rtt_ms=42)
    lines = dms("machines connection").splitlines()
    assert {"state: up", "relay: https://relay.example.org", "addresses: 192.0.2.7:9765"} <= set(lines)
    assert lines[-1].split() == ["gaming-pc", "relayed", "42", "ms"]
    dms("machines connection off")
    assert "gaming-pc" not in dms("machines connection")


def test_change_of_mode_reloads_the_endpoint(dms, endpoint, django_capture_on_commit_callbacks):
    with django_capture_on_commit_callbacks(execute=True):
        dms("machines connection direct")
    assert endpoint.reloads == 1


def test_custom_relays_do_not_imply_consent_and_the_environment_overrides_them(dms, monkeypatch):
    dms("machines connection --relays https://a.example.org/,https://b.example.org")
    settings = load_endpoint_settings()
    assert (settings.mode, settings.relay_urls) == ("", ("https://a.example.org", "https://b.example.org"))
    assert "is not the URL of a relay" in dms("machines connection anywhere --relays ftp://a", code=1)
    assert load_endpoint_settings() == settings
    monkeypatch.setenv("DMS_RELAY_URLS", "https://c.example.org")
    assert "own relays (https://c.example.org)" in dms("machines connection anywhere")
    assert "DMS_RELAY_URLS" in dms("machines connection --relays https://a.example.org", code=1)


@pytest.mark.parametrize(("keys", "mode"), [("\n", "anywhere"), ("4\n2\n", "direct")])
def test_first_pooling_invitation_asks_for_connection_consent_once(dms, type_at_terminal, keys, mode):
    type_at_terminal(keys)
    output = dms("machines invite --pool --yes")
    for fact in (QUESTION, "third party", "hobby use", "rate-limited", "forward one UDP port"):
        assert fact in " ".join(output.split())
    assert load_endpoint_settings().mode == mode
    assert QUESTION not in dms("machines invite --pool --yes")


def test_noninteractive_invite_gives_consent_only_with_the_connect_option(dms):
    response = json.loads(dms("machines invite --pool --yes --json"))
    assert InvitationLink.parse(response["Link"]).endpoint is None
    assert "machines connection anywhere" in response["Warnings"][0]
    assert load_endpoint_settings().mode == ""
    response = json.loads(dms("machines invite --pool --connect direct --json"))
    assert InvitationLink.parse(response["Link"]).endpoint == OWN_ADDRESS
    assert load_endpoint_settings().mode == "direct"


def test_person_who_may_invite_but_not_consent_is_sent_to_an_administrator(dms, type_at_terminal):
    dms.call("/dms/role/set", {"Name": "host", "Capabilities": ["/dms/node/peers", "/dms/deployment"]})
    dms.call("/dms/user/role", {"Name": "bob", "Role": "host"})
    dms.person = "bob"
    assert "ask an administrator" in dms("machines invite --pool --connect anywhere", code=1)
    assert not Invitation.objects.exists()
    type_at_terminal("")
    output = dms("machines invite --pool")
    assert QUESTION not in output
    assert "only an administrator" in output
    assert load_endpoint_settings().mode == ""


def test_join_without_consent_says_how_to_give_it(dms):
    output = dms(f"machines join {build_link_of_home_site()} --yes", code=1)
    assert ") invites this site." in output
    assert "machines connection anywhere" in output
    assert load_endpoint_settings().mode == ""


def test_join_without_a_terminal_names_all_options_at_once(dms):
    join = f"machines join {build_link_of_home_site()}"
    assert "join LINK --yes --connect anywhere agrees" in dms(join, code=1)
    assert "join LINK --yes --connect direct agrees" in dms(f"{join} --connect direct", code=1)
    dms("machines connection direct")
    assert "join LINK --yes agrees" in dms(join, code=1)


def test_invite_without_a_terminal_names_all_options_at_once(dms):
    assert dms("machines invite").rstrip().endswith("machines invite --pool --connect anywhere")
    assert "invite --pool --shared --connect anywhere" in dms("machines invite --pool --shared")
    assert "another home" not in dms("machines invite --pool --connect direct")
    assert "another home" not in dms("machines invite --pool")


@pytest.mark.parametrize("status", [403, 404])
def test_consent_is_not_suggested_if_the_site_denies_or_lacks_the_setting(status):
    session = Mock(call=Mock(side_effect=Refusal("refused", "no such setting", status=status)))
    assert list_consent_options(session, None) == []


def test_fault_while_reading_the_consent_is_not_hidden():
    session = Mock(call=Mock(side_effect=Refusal("internal", "the site has a fault", status=500)))
    with pytest.raises(Refusal, match="has a fault"):
        list_consent_options(session, None)


def test_declined_join_stores_no_consent(dms, type_at_terminal):
    type_at_terminal("n\n")
    assert "nothing has been changed" in dms(
        f"machines join {build_link_of_home_site()} --connect direct", code=1
    )
    assert load_endpoint_settings().mode == ""


def test_join_asks_for_consent_if_the_link_has_an_endpoint(dms, type_at_terminal):
    type_at_terminal("y\n3\n")
    assert QUESTION in dms(f"machines join {build_link_of_home_site()}", code=1)
    assert load_endpoint_settings().mode == "off"


@pytest.mark.parametrize("text", ["foo", "https://example.org/", "https://example.org/page#top"])
def test_join_refuses_text_that_is_not_an_invitation_link(dms, text):
    assert "this is not an invitation link" in dms(f"machines join {text}", code=1)


def test_join_says_that_a_link_is_cut_off(dms):
    assert "damaged" in dms(f"machines join {build_link_of_home_site()[:-40]}", code=1)


@pytest.mark.parametrize(
    ("keys", "option", "is_offered"), [("\n", "", True), ("n\n", "", False), ("", "--yes", False)]
)
def test_inviter_without_an_offer_is_asked_to_lend(dms, type_at_terminal, keys, option, is_offered):
    Onboarding.objects.all().delete()
    type_at_terminal(keys)
    assert "offers no machine yet" in dms(f"machines invite --pool --connect direct {option}")
    assert Onboarding.objects.exists() == is_offered
    assert ("offers no machine yet" in dms("machines invite --pool --yes")) != is_offered


def test_list_of_sites_shows_path_and_round_trip_but_no_key(dms, endpoint):
    dms("machines connection anywhere")
    peer = endpoint.connect_site("gaming-pc", is_direct=False, rtt_ms=42)
    assert "iroh, relayed 42 ms" in " ".join(dms("machines peers list").split())
    assert peer.endpoint_key not in dms("machines peers list --json")


def test_site_is_offline_only_between_its_goodbye_and_the_next_contact(dms, endpoint):
    def read_state():
        return dms("machines peers list").splitlines()[1].split()[1]

    peer = endpoint.connect_site("gaming-pc", is_direct=True, rtt_ms=3)
    record_goodbye(peer.did, timezone.now())
    record_peer_failure(peer, PlainText("no answer"))
    assert read_state() == "Offline"
    record_peer_seen(peer)
    record_peer_failure(peer, PlainText("no answer"))
    assert read_state() == "Unreachable"


@redeems_link
def test_laptop_joins_after_it_is_told_what_the_lender_can_read(dms, laptop, link, type_at_terminal):
    output = dms(f"machines join {link}", code=1)
    assert "able to read" in output and "join LINK --yes --connect anywhere agrees" in output
    assert not laptop.root.exists() and not Computer.objects.exists()

    type_at_terminal("y\n2\n")
    assert "third party" in " ".join(dms(f"machines join {link}").split())
    (login,) = list_joined_sites(laptop)
    assert (login.url, load_connection_settings(laptop).mode) == (f"dmsweb://{login.name}", "direct")
    assert Computer.objects.count() == 1
    assert {path.stat().st_mode & 0o077 for path in (laptop.root, *laptop.root.rglob("*"))} == {0}


@redeems_link
def test_second_join_of_a_site_replaces_its_login(dms, home, laptop, link):
    dms(f"machines join {link} --yes --connect direct")
    (first,) = list_joined_sites(laptop)
    second_link = json.loads(dms(f"machines invite --pool --yes --json --home {home.root}"))["Link"]
    dms(f"machines join {second_link} --yes")
    (second,) = list_joined_sites(laptop)
    assert replace(second, token=first.token) == first
    assert Computer.objects.count() == 1


@redeems_link
def test_joined_site_in_dms_url_gets_neither_a_link_nor_the_consent(dms, laptop, link, monkeypatch):
    with run_joined_site(laptop, "bob"):
        monkeypatch.setenv("DMS_URL", "bob")
        dms(f"machines join {link} --yes --connect direct")
        assert "mode: off" in dms("machines connection off")
    assert len(list_joined_sites(laptop)) == 2
    assert (load_connection_settings(laptop).mode, load_endpoint_settings().mode) == ("off", "anywhere")


def test_site_without_an_administrator_is_no_laptop(home):
    home.path("secrets", "cli-token").unlink()
    assert not home.has_site
    home.path("db").mkdir()
    home.path("db", "dms.sqlite3").touch()
    assert home.has_site


def test_site_of_another_user_is_no_laptop(home):
    user = os.geteuid()
    home.path("secrets").chmod(0)
    os.seteuid(user or 65_534)  # root could read it
    try:
        assert home.has_site
    finally:
        os.seteuid(user)
        home.path("secrets").chmod(0o700)


@pytest.mark.parametrize(
    ("mode", "has_iroh", "reason"),
    [("", True, "--connect anywhere"), ("direct", False, "iroh has no build"), ("direct", True, "is off")],
)
def test_failed_join_does_not_blame_an_address_of_the_lenders_home(
    laptop, link, monkeypatch, mode, has_iroh, reason
):
    def refuse(transport, path, body):
        raise (
            Refusal("site_offline", "it is off") if transport.endpoint else Refusal("unreachable", "no route")
        )

    monkeypatch.setattr(Transport, "post_bytes", refuse)
    monkeypatch.setattr(joining, "find_spec", lambda name: has_iroh or None)
    monkeypatch.setattr(joining, "CONNECT_TIMEOUT_S", 0)
    save_connection_settings(laptop, EndpointSettings(ConnectionMode(mode)))
    with pytest.raises(Refusal) as raised:
        joining.join_site_as_computer(
            laptop, replace(InvitationLink.parse(link), addresses=("http://127.0.0.1:1",))
        )
    assert reason in raised.value.detail_with_hint


@pytest.mark.parametrize(
    ("address", "has_endpoint", "allows_http", "is_tried"),
    [
        ("http://pc.invalid", True, "", False),
        ("http://pc.invalid", False, "", False),
        ("http://pc.invalid", False, "1", True),
        ("https://pc.invalid", True, "", True),
        ("http://127.0.0.1:1", True, "1", False),
        ("https://localhost:1", True, "", False),
        ("http://127.0.0.1:1", False, "", True),
    ],
)
def test_join_uses_no_plain_http_to_another_machine_and_not_the_lenders_loopback(
    laptop, link, monkeypatch, address, has_endpoint, allows_http, is_tried
):
    monkeypatch.setenv("DMS_PEER_PLAIN_HTTP", allows_http)
    monkeypatch.setattr(Transport, "post_bytes", post := Mock(side_effect=Refusal("unreachable", "no route")))
    link = replace(InvitationLink.parse(link), addresses=(address,))
    with pytest.raises(Refusal):
        joining.join_site_as_computer(laptop, link if has_endpoint else replace(link, endpoint=None))
    assert post.called == is_tried


def test_mode_holds_for_the_site_and_for_the_agent(dms, home):
    save_connection_settings(home, EndpointSettings(ConnectionMode("anywhere")))
    for mode in ("off", "direct"):
        dms(f"machines connection {mode}")
        assert (load_connection_settings(home).mode, load_endpoint_settings().mode) == (mode, mode)


@redeems_link
def test_user_without_a_name_can_join(dms, link, monkeypatch):
    monkeypatch.setattr(joining.getpass, "getuser", Mock(side_effect=OSError))
    assert "joined" in dms(f"machines join {link} --yes --connect direct")


@redeems_link
def test_laptop_stores_its_relays_but_not_those_of_the_environment(dms, laptop, link, monkeypatch):
    dms(f"machines join {link} --yes --connect direct")
    dms("machines connection --relays https://a.example.org")
    monkeypatch.setenv("DMS_RELAY_URLS", "https://c.example.org")
    assert "own relays (https://c.example.org)" in dms("machines connection anywhere")
    monkeypatch.delenv("DMS_RELAY_URLS")
    assert load_connection_settings(laptop) == EndpointSettings("anywhere", ("https://a.example.org",))


def test_doctor_checks_all_sites_of_a_laptop_or_the_named_one(dms, laptop, link, monkeypatch):
    monkeypatch.setattr(doctor, "CLIENT_ONLY", True)
    assert "machines join LINK" in dms("doctor", code=1)
    with run_joined_site(laptop, "bob") as bob, run_joined_site(laptop, "eve") as eve:
        bob.respond, eve.is_off = lambda path, fields: (200, {"name": "lena"}), True
        output = dms("doctor", code=1)
        assert "bob knows you as lena" in output and "eve does not answer" in output
        assert "eve" not in dms("doctor --url bob")
        bob.login.delete(laptop)
        assert "knows you as lena" in dms(f"doctor --url {bob.login.url} --token {bob.login.token}")


def test_hints_name_commands_that_a_laptop_has(laptop, monkeypatch):
    with run_joined_site(laptop, "bob") as bob, pytest.raises(Refusal) as raised:
        bob.respond = lambda path, fields: (401, {})
        Transport.connect(laptop, bob.login.url, bob.login.token).get("/me/")
    assert "machines join LINK" in raised.value.to_problem()["hint"]
    monkeypatch.setattr(errors, "CLIENT_ONLY", True)
    assert "doctor" in build_timeout_refusal("bob").hint
