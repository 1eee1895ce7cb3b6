"""Logging in: invitations, second factors, limits, the list of logins; each refused case, too."""

import threading
from importlib import import_module

import pytest
from allauth.mfa.models import Authenticator
from allauth.mfa.recovery_codes.internal.auth import RecoveryCodes
from allauth.mfa.totp.internal import auth as totp
from allauth.usersessions.models import UserSession
from django.apps import apps
from django.core import mail
from django.db import connection
from django.test import Client
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.models import AuditEntry, TeamMembership
from capabilities.rules.refusal import Refusal
from dmsweb.accounts.invitation.services import invite_person
from dmsweb.accounts.login.adapters import FactorAdapter
from dmsweb.accounts.models import PersonInvitation, User
from dmsweb.accounts.password import hasher
from dmsweb.accounts.roles import assign_role, get_role_name, save_role
from dmsweb.accounts.services import create_login_link
from node.actors import invocation
from tests.support.web.people import PASSWORD

pytestmark = pytest.mark.ci

BOB = {"login": "bob", "password": PASSWORD}


@pytest.fixture(autouse=True)
def same_half_minute(monkeypatch):
    """A code is good for half a minute, which could end between making it and entering it."""
    counters = list(totp.yield_hotp_counters_from_time())
    monkeypatch.setattr(totp, "yield_hotp_counters_from_time", lambda: counters)


def link(people, **changes):
    return invite_person(by=people.identity("alice"), **{"role": "viewer", **changes})[1]


@pytest.mark.parametrize(
    ("wanted", "leads_to"),
    [
        ("/deployments/", "/deployments/"),
        ("http://testserver:8765/peers/", "http://testserver:8765/peers/"),
        ("http://testserver:30080/", "/"),
        ("http://testserver/", "/"),
        ("http://localhost/", "/"),
        ("//localhost/", "/"),
        ("https://evil.example/", "/"),
    ],
)
def test_login_redirects_only_to_pages_of_this_site(people, wanted, leads_to):
    client = Client(headers={"host": "testserver:8765"})
    answer = client.post("/login/", {**BOB, "next": wanted})
    assert (answer.status_code, answer["Location"]) == (302, leads_to)


def test_invitation_creates_one_account_with_its_role(people):
    path = link(people, name="dora")
    page = Client().get(path)
    assert page.status_code == 200
    assert b'value="dora"' in page.content
    assert b"alice" in page.content
    client = Client()
    weak = client.post(path, {"name": "dora", "password": "abc"})
    assert weak.status_code == 400
    assert not User.objects.filter(username="dora").exists()
    taken = client.post(path, {"name": "bob", "password": PASSWORD})
    assert taken.status_code == 400
    made = client.post(path, {"name": "dora", "password": PASSWORD})
    assert made["Location"] == "/"
    dora = User.objects.get(username="dora")
    assert get_role_name(dora.identity) == "viewer"
    assert client.get("/").status_code == 200
    again = Client().post(path, {"name": "eve", "password": PASSWORD})
    assert again.status_code == 403
    assert b"has been used" in again.content
    assert not User.objects.filter(username="eve").exists()


def test_expired_or_unknown_invitation_shows_an_error_page(people):
    path = link(people)
    PersonInvitation.objects.update(expires_at=timezone.now())
    assert b"ended at" in Client().get(path).content
    assert Client().get("/invited/nonsense/").status_code == 403
    closed = Client().get("/account/signup/")
    assert closed.status_code == 200
    assert b'name="password1"' not in closed.content


def test_invitation_cannot_grant_more_rights_than_the_inviter_holds(people):
    save_role("host", ["/dms/user", "/public", "/dms/node/hardware"])
    assign_role(people.bob, "host")
    with pytest.raises(Refusal) as caught:
        invite_person(by=people.identity("bob"), role="admin")
    assert caught.value.code == "not_authorized"
    save_role("guest", ["/dms/node/hardware"])
    path = invite_person(by=people.identity("bob"), role="guest")[1]
    # What the host may give is looked at again when the link is used.
    save_role("host", ["/dms/user"])
    answer = Client().post(path, {"name": "eve", "password": PASSWORD})
    assert answer.status_code == 403
    assert not User.objects.filter(username="eve").exists()


def test_invitation_behaviors_invite_into_a_team_and_revoke_invitations(people):
    alice = people.identity("alice")

    def ask(path, **payload):
        return invocation.invoke(identity=alice, path=path, payload=payload, source="rest").wire()

    ask("/dms/organisation/new", Name="lab")
    ask("/dms/team/new", Name="lab/vision")
    made = ask("/dms/user/invite", Role="viewer", Team="lab/vision")
    Client().post(made["Link"], {"name": "dora", "password": PASSWORD})
    assert TeamMembership.objects.get().identity.name == "dora"
    other = ask("/dms/user/invite")
    assert [row["ID"] for row in ask("/dms/user/invitation/list")["Invitations"]] == [other["ID"]]
    ask("/dms/user/invitation/revoke", ID=other["ID"])
    assert Client().get(other["Link"]).status_code == 403
    page = people.client("alice").post(
        "/people/do/", {"do": "/dms/user/invite", "role": "viewer", "name": "eve"}
    )
    assert b"/invited/" in page.content


def test_pages_require_the_second_factor_after_the_password(people):
    totp.TOTP.activate(people.bob, "JBSWY3DPEHPK3PXP")
    RecoveryCodes.activate(people.bob)
    client = Client()
    answer = client.post("/login/", BOB)
    assert answer["Location"].startswith("/account/2fa/authenticate/")
    assert client.get("/").status_code == 302
    assert client.get(answer["Location"]).status_code == 200
    assert client.post("/account/2fa/authenticate/", {"code": "000000"}).status_code == 200
    assert client.get("/").status_code == 302
    code = totp.format_hotp_value(
        totp.hotp_value("JBSWY3DPEHPK3PXP", next(iter(totp.yield_hotp_counters_from_time())))
    )
    assert client.post("/account/2fa/authenticate/", {"code": code}).status_code == 302
    assert client.get("/").status_code == 200
    recovery = Authenticator.objects.get(user=people.bob, type="recovery_codes").wrap().get_unused_codes()[0]
    for expected in (302, 200):
        other = Client()
        other.post("/login/", BOB)
        assert other.post("/account/2fa/authenticate/", {"code": recovery}).status_code == expected


def test_too_many_login_attempts_get_429_with_retry_after(people):
    client = Client()
    for _ in range(NUMBERS.logins_per_minute_of_address):
        assert client.get("/login/").status_code == 200
    codes = [client.post("/login/", {"login": "bob", "password": "no"}).status_code for _ in range(40)]
    assert codes[-1] == 429
    answer = client.post("/login/", BOB)
    assert (answer.status_code, answer["Retry-After"]) == (429, "60")
    assert b"Too many attempts" in answer.content
    assert b"Try again in 60 seconds" in answer.content
    other = Client(REMOTE_ADDR="192.0.2.7")
    assert other.post("/login/", {"login": "charlie", "password": PASSWORD}).status_code == 302


def test_password_pages_return_429_with_retry_after_when_hashing_is_saturated(people, settings, monkeypatch):
    settings.PASSWORD_HASHERS = ["dmsweb.accounts.password.hasher.Hasher"]
    monkeypatch.setattr(hasher, "_queue_slots", threading.Semaphore(0))
    asked = [
        Client().post("/login/", {"login": "nobody", "password": PASSWORD}),
        Client().post(link(people), {"name": "dora", "password": PASSWORD}),
    ]
    for answer in asked:
        assert answer.status_code == 429
        assert int(answer["Retry-After"]) >= 1
        assert b"Too many passwords are being checked" in answer.content
    assert not User.objects.filter(username="dora").exists()


def test_no_transaction_is_open_while_a_password_is_hashed(people, monkeypatch):
    path, depths = link(people), []
    hashed = User.set_password

    def watched(self, raw):
        depths.append(len(connection.savepoint_ids))
        hashed(self, raw)

    monkeypatch.setattr(User, "set_password", watched)
    outside = len(connection.savepoint_ids)  # the test's own transaction
    assert Client().post(path, {"name": "dora", "password": PASSWORD})["Location"] == "/"
    assert depths == [outside]


def test_user_can_list_sessions_and_end_all_others(people):
    first, second = Client(), Client(HTTP_USER_AGENT="other browser")
    for client in (first, second):
        assert client.post("/login/", BOB).status_code == 302
    page = first.get("/account/logins/")
    assert b"other browser" in page.content
    first.post("/account/logins/")
    assert first.get("/").status_code == 200
    assert second.get("/").status_code == 302


def test_session_can_be_ended_only_by_its_owner(people):
    first, second, third = (Client(HTTP_USER_AGENT=f"browser {number}") for number in range(3))
    for client in (first, second, third):
        client.post("/login/", BOB)
    lost = UserSession.objects.get(user_agent="browser 1")
    charlie = Client()
    charlie.post("/login/", {"login": "charlie", "password": PASSWORD})
    for pk in (lost.pk, "9" * 30, "x"):
        assert b"has already ended" in charlie.post("/account/logins/", {"login": pk}, follow=True).content
    assert second.get("/").status_code == 200
    page = first.post("/account/logins/", {"login": lost.pk}, follow=True)
    assert b"browser 1" not in page.content
    assert [client.get("/").status_code for client in (first, second, third)] == [200, 302, 200]


def test_user_without_a_password_must_set_one_before_adding_a_second_factor(people):
    people.bob.set_unusable_password()
    people.bob.save()
    client = Client()
    client.post(create_login_link(people.bob))
    for path in ("/account/2fa/totp/activate/", "/account/2fa/webauthn/add/"):
        asked = client.get(path)
        assert asked["Location"].startswith("/account/password/set/?next=")
    assert b"Your account has no password yet" in client.get(asked["Location"]).content
    chosen = "another horse battery"
    done = client.post(asked["Location"], {"password1": chosen, "password2": chosen})
    again = client.get(done["Location"])
    assert again["Location"].startswith("/account/reauthenticate/")
    page = client.post(again["Location"], {"password": chosen}, follow=True)
    assert page.status_code == 200
    assert page.redirect_chain[-1][0] == path


def test_email_page_does_not_promise_notifications(people):
    page = people.client("bob").get("/account/email/").text
    assert "Your account has no e-mail address" in page
    assert "notifications" not in page


def test_password_reset_page_says_when_the_site_sends_no_email(people, settings):
    assert b"Send the link" in Client().get("/account/password/reset/").content
    settings.MAILERS = {"default": {"BACKEND": "django.core.mail.backends.console.EmailBackend"}}
    page = Client().get("/account/password/reset/").content
    assert b"This site sends no e-mail" in page
    assert b"Send the link" not in page
    assert b"This site sends no e-mail" in Client().get("/account/password/reset/sent/").content


def test_invitation_page_shows_its_expiry_and_the_logged_in_user(people):
    path = link(people)
    assert b"creates one account and ends <time" in Client().get(path).content
    page = people.client("bob").get(path).content
    assert b"You are logged in as bob" in page


def test_refused_token_form_keeps_the_chosen_values(people):
    wrong = {"name": "ci", "capabilities": "/dms/cap", "days": "30"}
    page = people.client("bob").post("/account/tokens/", wrong)
    assert page.status_code == 403
    assert b'value="30" selected' in page.content


def test_a_forgotten_password_is_reset_by_mail(people):
    people.bob.email = "bob@example.org"
    people.bob.save()
    assert Client().post("/account/password/reset/", {"email": "nobody@example.org"}).status_code == 302
    assert Client().post("/account/password/reset/", {"email": "bob@example.org"}).status_code == 302
    (letter,) = [one for one in mail.outbox if one.to == ["bob@example.org"]]
    path = next(word for word in letter.body.split() if "/reset/key/" in word).split("testserver", 1)[1]
    client = Client()
    page = client.get(path, follow=True)
    where = page.redirect_chain[-1][0]
    client.post(where, {"password1": "another horse battery", "password2": "another horse battery"})
    people.bob.refresh_from_db()
    assert people.bob.check_password("another horse battery")
    (entry,) = AuditEntry.objects.filter(path="/dms/me/password")
    assert (entry.actor, entry.request) == (people.identity("bob").did, {"Done": "reset"})


def test_changes_to_own_login_credentials_are_audited(people, django_capture_on_commit_callbacks):
    client = Client()
    client.post("/login/", BOB)
    chosen = "another horse battery"
    changed = {"oldpassword": PASSWORD, "password1": chosen, "password2": chosen}
    client.post("/account/password/change/", changed)
    client.post("/account/reauthenticate/", {"password": chosen})
    client.get("/account/2fa/totp/activate/")
    counter = next(iter(totp.yield_hotp_counters_from_time()))
    code = totp.format_hotp_value(totp.hotp_value(client.session[totp.SECRET_SESSION_KEY], counter))
    with django_capture_on_commit_callbacks(execute=True):
        client.post("/account/2fa/totp/activate/", {"code": code})
    client.post("/account/2fa/totp/deactivate/")
    client.post("/account/email/", {"email": "bob@example.org", "action_add": ""})
    told = AuditEntry.objects.filter(path__startswith="/dms/me/", actor=people.identity("bob").did)
    assert set(told.values_list("source", flat=True)) == {"web"}
    assert [(one.path.rpartition("/")[2], one.request) for one in told.order_by("id")] == [
        ("password", {"Done": "changed"}),
        ("second-factor", {"Done": "added", "Kind": "totp"}),
        ("second-factor", {"Done": "added", "Kind": "recovery_codes"}),
        ("second-factor", {"Done": "removed", "Kind": "totp"}),
        ("second-factor", {"Done": "removed", "Kind": "recovery_codes"}),
        ("email", {"Done": "added", "Address": "bob@example.org"}),
    ]


@pytest.mark.parametrize(
    "path",
    [
        "/account/security/",
        "/account/2fa/",
        "/account/2fa/totp/activate/",
        "/account/2fa/webauthn/",
        "/account/2fa/webauthn/add/",
        "/account/logins/",
        "/account/email/",
        "/account/password/change/",
        "/account/connections/",
    ],
)
def test_login_pages_comply_with_the_content_security_policy(people, path):
    assert Client().get(path).status_code == 302
    client = Client()
    client.post("/login/", BOB)
    page = client.get(path)
    if page.status_code == 302:
        # Before factors are changed the password is asked for once more.
        asked = page["Location"]
        assert asked.startswith("/account/reauthenticate/")
        assert client.get(asked).status_code == 200
        page = client.post(asked, {"password": PASSWORD}, follow=True)
    assert page.status_code == 200
    for word in (b"onclick", b"style=", b"<style"):
        assert word not in page.content
    for script in page.content.split(b"<script")[1:]:
        head = script.split(b">", 1)[0]
        assert b"src=" in head or b"application/json" in head
    assert b"Login and security" in page.content


def test_admin_redirects_to_the_site_login_page(people):
    answer = Client().get("/admin/login/?next=/admin/")
    assert answer.status_code == 302
    assert answer["Location"].startswith("/login/")
    assert people.client("alice").get("/admin/").status_code == 200


def test_disabled_user_is_logged_out_and_sees_an_explanation(people):
    from dmsweb.accounts.services import set_user_active

    set_user_active(people.bob, active=False)
    client = Client()
    client.post("/login/", BOB)
    assert client.get("/").status_code == 302
    assert "can enable it again" in client.get("/account/inactive/").text


def test_second_factor_secrets_are_stored_encrypted(people):
    secret = "JBSWY3DPEHPK3PXP"
    app, codes = totp.TOTP.activate(people.bob, secret), RecoveryCodes.activate(people.bob)
    shown = codes.get_unused_codes()
    stored = [row.data for row in Authenticator.objects.order_by("pk")]
    assert secret not in str(stored)
    assert codes.instance.data["seed"].startswith("sealed:")
    code = totp.format_hotp_value(totp.hotp_value(secret, next(iter(totp.yield_hotp_counters_from_time()))))
    assert app.validate_code(code)
    # What an earlier release has kept in clear is sealed by the migration.
    seed = FactorAdapter().decrypt(codes.instance.data["seed"])
    Authenticator.objects.filter(pk=codes.instance.pk).update(data={"seed": seed, "used_mask": 0})
    old = Authenticator.objects.get(pk=codes.instance.pk).wrap()
    import_module("dmsweb.accounts.migrations.0004_seal_second_factors").seal(
        apps, connection.schema_editor()
    )
    old.instance.refresh_from_db()
    assert old.instance.data["seed"].startswith("sealed:")
    assert old.get_unused_codes() == shown


def test_session_stores_the_invitation_digest_but_not_its_secret(people):
    path, client = link(people), Client()
    client.get(path)
    kept = str(dict(client.session))
    assert PersonInvitation.objects.get().digest in kept
    assert path.split("/")[-2] not in kept


def test_failed_logins_count_against_the_account_regardless_of_the_host_header_port(people):
    for port in range(1, 6):
        Client(headers={"host": f"testserver:{port}"}).post("/login/", {**BOB, "password": "wrong"})
    assert Client(headers={"host": "testserver:6"}).post("/login/", BOB).status_code != 302
