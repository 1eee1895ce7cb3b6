"""The site's settings and the first run: what is stored counts, the environment wins, and tests tell the truth."""

import base64
import json
import socket
import socketserver
import threading

import pytest
from allauth.socialaccount.models import SocialAccount
from django.core.mail import send_mail
from django.test import Client
from hypothesis import given, seed
from hypothesis import strategies as st

from capabilities.models import AuditEntry
from capabilities.rules.refusal import Refusal
from dmsweb.accounts.mail import SITE_BACKEND, can_send_mail
from dmsweb.accounts.roles import get_role_name
from dmsweb.site.behaviors import GET, SET
from dmsweb.site.rules import CHECKS, validate_site_setting
from dmsweb.site.values import SETTINGS, EffectiveSettings
from node.actors.invocation import invoke
from node.models import Onboarding, SiteSettings
from node.peers.services.peers import list_advertised_addresses
from node.selectors import get_own_site_name
from node.site.rules import find_loopback_only_host
from node.site.selectors import get_apps_domain, load_public_names
from tests.support.identity_provider import run_identity_provider
from tests.support.services import find_free_port
from tests.support.web.oidc_login import log_in

pytestmark = pytest.mark.ci

PASSWORD = "a password for the mail"


def ask(people, path=SET, who="alice", **payload):
    return invoke(identity=people.identity(who), path=path, payload=payload, source="rest").wire()


def saved(people, section, **fields):
    """Send a section of the page, and return the answer of its test."""
    page = people.client("alice").post("/settings/", {"section": section, **fields})
    assert page.text.count('id="answer"') == 1
    return next(card.finding for card in page.context["cards"] if card.finding)


class Smtp(socketserver.StreamRequestHandler):
    """A mail server that knows one password."""

    def handle(self):
        self.wfile.write(b"220 hello\r\n")
        for line in self.rfile:
            word, answer = line[:4].upper(), b"250 ok"
            if word == b"EHLO":
                answer = b"250-here\r\n250 AUTH PLAIN"
            elif word == b"AUTH":
                right = base64.b64decode(line.split()[2]).endswith(PASSWORD.encode())
                answer = b"235 ok" if right else b"535 no"
            elif word == b"DATA":
                self.wfile.write(b"354 go on\r\n")
                self.server.letters.append(b"".join(iter(self.rfile.readline, b".\r\n")).decode())
            elif word == b"QUIT":
                answer = b"221 bye"
            self.wfile.write(answer + b"\r\n")


@pytest.fixture
def smtp(settings):
    settings.MAILERS = {"default": {"BACKEND": SITE_BACKEND}}
    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Smtp) as server:
        server.letters, server.daemon_threads = [], True
        server.fields = {"mail_host": "127.0.0.1", "mail_port": server.server_address[1], "mail_user": "dms"}
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        yield server
        server.shutdown()


def test_stored_address_and_domain_take_effect_at_once(people):
    ask(people, address="HTTPS://DMS.example.org:443/", apps_domain="*.Apps.example.org", name="physics-lab")
    assert list_advertised_addresses() == ["https://dms.example.org"]
    assert ask(people, "/dms/user/invite")["Link"].startswith("https://dms.example.org/invited/")
    assert (get_apps_domain(), get_own_site_name()) == ("apps.example.org", "physics-lab")


@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("address", "dms.example.org"),
        ("address", "https://*"),
        ("address", "https://.example.org"),
        ("address", "http://0.0.0.0:8765"),
        ("address", "https://example.org/dms"),
        ("apps_domain", "https://apps.example.org"),
        ("mail_host", "smtp.example.org:587"),
        ("mail_from", "dms@example.org\nBcc: all@example.org"),
        ("login_issuer", "http://login.example.org"),
        ("login_groups", "admins"),
        ("login_scope", "email"),
        ("name", "two words"),
    ],
)
def test_one_invalid_setting_is_named_and_nothing_is_saved(people, name, text):
    before = ask(people, GET)
    with pytest.raises(Refusal) as refused:
        ask(people, **{"name": "other", "mail_user": "dms", name: text})
    assert [(reason.path, bool(reason.hint)) for reason in refused.value.reasons] == [(name, True)]
    assert ask(people, GET) == before


@seed(36)
@given(
    st.sampled_from(sorted(CHECKS)),
    st.sampled_from(["", "https://", "http://["]),
    st.text("aZ1.-:/*@]%=ü ", max_size=12),
)
def test_setting_validation_is_idempotent(name, start, text):
    try:
        usual = validate_site_setting(name, start + text, 255)
    except Refusal:
        return
    assert validate_site_setting(name, usual, 255) == usual


def test_environment_overrides_stored_settings_and_makes_them_read_only(people, settings, monkeypatch):
    ask(people, address="https://stored.example.org", mail_host="stored.example.org", mail_password=PASSWORD)
    for variable, name, value in (
        ("DMS_PUBLIC_URL", "DMS_PUBLIC_URL", "http://given.example.org"),
        ("DMS_EMAIL_HOST", "DMS_EMAIL_HOST", "given.example.org"),
    ):
        monkeypatch.setenv(variable, value)
        setattr(settings, name, value)
    assert load_public_names().hosts == ["given.example.org"]
    assert (EffectiveSettings()["mail_host"], EffectiveSettings()["mail_password"]) == (
        "given.example.org",
        "",
    )
    with pytest.raises(Refusal, match="the environment decides") as refused:
        ask(people, mail_port=25)
    assert "DMS_EMAIL_HOST" in refused.value.hint
    page = people.client("alice").get("/settings/")
    forms = {card.form.key: card.form for card in page.context["cards"]}
    assert (forms["address"].changeable, forms["mail"].changeable) == ([], [])
    assert "From the environment: <code>DMS_PUBLIC_URL</code>" in page.text


def test_host_name_used_for_a_change_stays_allowed(people):
    ask(people, address="https://right.example.org")
    for wrong in ("one", "two"):
        ask(people, address=f"https://{wrong}.example.org", through="right.example.org:443")
        assert load_public_names().hosts == [f"{wrong}.example.org", "right.example.org"]
    ask(people, address="https://two.example.org", through="two.example.org")
    assert load_public_names().hosts == ["two.example.org"]


def test_apps_domain_that_would_shadow_the_dashboard_is_refused(people):
    with pytest.raises(Refusal, match="would become the name of a service"):
        ask(people, apps_domain="example.org", through="dms.example.org")
    ask(people, apps_domain="example.org", address="https://dms.example.org", through="dms.example.org")


def test_only_an_administrator_can_change_login_settings(people):
    ask(people, "/dms/role/set", Name="setter", Capabilities=["/dms/site"])
    ask(people, "/dms/user/role", Name="bob", Role="setter")
    assert ask(people, GET, "bob")["name"]
    with pytest.raises(Refusal, match="only an administrator"):
        ask(people, SET, "bob", login_groups="*=admin")


def test_passwords_are_encrypted_and_hidden_and_changes_are_audited(people):
    secrets = {name: PASSWORD for name, one in SETTINGS.items() if one.secret}
    answer = ask(people, mail_host="smtp.example.org", **secrets)
    row, client = SiteSettings.objects.get(), people.client("alice")
    entry = AuditEntry.objects.get(path=SET)
    assert entry.changes[0]["after"]["mail_host"] == "smtp.example.org"
    wrong = {"section": "mail", "mail_host": "no host", "mail_port": 25, "mail_password": PASSWORD}
    pages = [
        client.get(path) for path in ("/settings/", "/audit/", f"/admin/node/sitesettings/{row.pk}/change/")
    ]
    shown = [page.text for page in (*pages, client.post("/settings/", wrong))]
    stored = [str(bytes(getattr(row, name))) for name in secrets]
    audited = json.dumps(list(AuditEntry.objects.values("request", "changes", "reason")))
    assert PASSWORD not in "".join([json.dumps(answer), audited, *shown, *stored])
    assert EffectiveSettings()["mail_password"] == PASSWORD


def test_another_server_does_not_get_the_stored_password(people):
    ask(people, mail_host="smtp.example.org", mail_password=PASSWORD)
    ask(people, mail_host="smtp.example.org", mail_port=465)
    assert EffectiveSettings().has("mail_password")
    ask(people, mail_host="other.example.org")
    assert not EffectiveSettings().has("mail_password")


def test_the_stored_mail_server_is_tested_and_then_used(people, smtp):
    assert not can_send_mail()
    assert "refuses the login" in saved(people, "mail", **smtp.fields, mail_password="wrong").text
    assert "STARTTLS" in saved(people, "mail", **smtp.fields, mail_password=PASSWORD, mail_tls="on").text
    found = saved(people, "mail", **smtp.fields, mail_from="lab@example.org", to="alice@example.org")
    assert found.level == "success"
    people.bob.email = "bob@example.org"
    people.bob.save()
    Client().post("/account/password/reset/", {"email": "bob@example.org"})
    assert ["From: lab@example.org" in letter for letter in smtp.letters] == [True, True]
    assert "/account/password/reset/key/" in smtp.letters[1]
    assert saved(people, "mail", **smtp.fields | {"mail_port": find_free_port()}).level == "danger"
    ask(people, mail_host="")
    assert send_mail("subject", "text", None, ["bob@example.org"]) == 0


def test_people_log_in_through_the_stored_provider(people):
    with run_identity_provider() as provider:
        provider.changed_claims = {"groups": ["staff"]}
        fields = {"login_client_id": provider.client, "login_name": "Acme", "login_groups": "staff=operator"}
        assert saved(people, "login", **fields, login_issuer=f"{provider.url}/other").level == "danger"
        found = saved(people, "login", **fields, login_issuer=provider.url, login_client_secret="s")
        assert found.level == "success"
        assert "Acme" in Client().get("/login/").text
        SocialAccount.objects.create(user=people.bob, provider="oidc", uid=provider.sub)
        assert log_in(Client(), provider)["Location"] == "/"
    assert get_role_name(people.identity("bob")) == "operator"
    ask(people, login_issuer="")
    assert Client().post("/account/oidc/oidc/login/").status_code == 404


def test_address_where_nothing_listens_fails_its_test(people, monkeypatch):
    monkeypatch.setenv("DMS_BIND", "127.0.0.1")
    found = saved(people, "address", address=f"http://127.0.0.1:{find_free_port()}")
    assert (found.level, "listens only on 127.0.0.1" in found.remedy) == ("danger", True)


@pytest.mark.parametrize(
    ("wildcard", "level"), [("", "danger"), ("192.0.2.9", "warning"), ("192.0.2.1", "success")]
)
def test_apps_domain_test_requires_subdomains_to_reach_the_site(people, monkeypatch, wildcard, level):
    def looked_up(name, port):
        if found := wildcard if name.endswith(".apps.example.org") else "192.0.2.1":
            return [(socket.AF_INET, 0, 0, "", (found, 0))]
        raise socket.gaierror

    ask(people, address="https://dms.example.org")
    monkeypatch.setattr(socket, "getaddrinfo", looked_up)
    assert saved(people, "domain", apps_domain="apps.example.org").level == level


def test_setup_wizard_is_offered_until_the_site_works_and_never_forced(people):
    client = people.client("alice")
    Onboarding.objects.all().delete()
    home = client.get("/")
    assert (home.status_code, 'href="/welcome/"' in home.text) == (200, True)
    assert 'href="/welcome/"' not in people.client("bob").get("/").text
    assert (
        "Saved." in client.post("/welcome/", {"section": "first", "name": "physics-lab", "address": ""}).text
    )
    assert get_own_site_name() == "physics-lab"
    whole = {"section": "first", "name": "physics-lab", "offers": "1", "cpu": 0, "ram": 4, "disk": 10}
    assert client.post("/welcome/", whole).status_code == 422
    assert 'name="offers" value="1" checked' in client.get("/welcome/").text
    assert 'name="offers" value="1">' in client.post("/welcome/", {"section": "first", "name": ""}).text
    people.deploy("bob")
    assert 'href="/welcome/"' not in client.get("/").text


@pytest.mark.parametrize(
    ("addresses", "host"),
    [
        (["http://127.0.0.1:8765", "/ip4/127.0.0.1/tcp/9000/p2p/x"], "127.0.0.1"),
        (["http://[::1]:8765"], "[::1]"),
        (["http://127.0.0.1:8765", "/ip4/192.0.2.1/tcp/9000/p2p/x"], ""),
        ([], ""),
    ],
)
def test_addresses_count_as_local_only_if_all_are_loopback(addresses, host):
    assert find_loopback_only_host(addresses) == host


@pytest.mark.parametrize(
    ("path", "form"),
    [
        ("/people/do/", {"do": "/dms/user/invite", "role": "viewer"}),
        ("/peers/invite/", {}),
        ("/nodes/invite/", {}),
    ],
)
def test_invitation_with_a_loopback_address_shows_a_warning(people, monkeypatch, path, form):
    monkeypatch.setenv(
        "DATABASE_URL", "postgresql://dms:secret@db.example.org/dms?sslmode=verify-full&sslrootcert=system"
    )
    monkeypatch.setenv("DMS_WORKER_REDIS_URL", "redis://:secret@db.example.org")
    client = people.client("alice")
    ask(people, address="http://127.0.0.1:8765")
    page = client.post(path, form).text
    assert page.count("points to 127.0.0.1") == 1
    assert 'href="/settings/#address"' in page
    ask(people, address="https://dms.example.org")
    assert "only-here" not in client.post(path, form).text
