"""Logging in through an identity provider: who gets in, and each lie of a provider refused in words."""

from typing import Any

import jwt
import pytest
from allauth.socialaccount.models import SocialAccount
from cryptography.hazmat.primitives.asymmetric import rsa
from django.core.cache import cache
from django.test import Client

from capabilities.models import AuditEntry, TeamMembership
from capabilities.people.services import create_organisation, create_team
from dmsweb.accounts.invitation.services import invite_person
from dmsweb.accounts.models import User
from dmsweb.accounts.roles import assign_role, get_role_name, save_role
from dmsweb.accounts.rules.claims import GroupRule, parse_group_rules, verify_id_token
from dmsweb.accounts.rules.discovery import UntrustedProviderError, validate_discovery_document
from tests.support.identity_provider import KEY_ID, run_identity_provider
from tests.support.web.oidc_login import BACK, START, log_in, start_login
from tests.support.web.people import PASSWORD

pytestmark = pytest.mark.ci

LOGOUT = "/account/oidc/oidc/logout/"


@pytest.fixture
def provider(people, settings):
    """A provider that the site is told about."""
    cache.clear()
    with run_identity_provider() as running:
        app = {
            "provider_id": "oidc",
            "name": "Acme",
            "client_id": running.client,
            "secret": "s",
            "settings": {"server_url": running.url},
        }
        settings.OIDC_NAME = "Acme"
        settings.SOCIALACCOUNT_PROVIDERS = {"openid_connect": {"OAUTH_PKCE_ENABLED": True, "APPS": [app]}}
        yield running
    cache.clear()


def connected(people, provider):
    return SocialAccount.objects.create(user=people.bob, provider="oidc", uid=provider.sub)


def test_user_with_a_connected_provider_account_can_log_in(people, provider):
    connected(people, provider)
    client = Client()
    asked = start_login(client, provider)
    assert set(asked["scope"].split()) == {"openid", "profile", "email"}
    assert asked["code_challenge_method"] == "S256"
    answer = client.get(BACK, {"code": "c", "state": asked["state"]})
    assert answer["Location"] == "/"
    assert b"bob" in client.get("/").content
    # The answer counts once.
    again = client.get(BACK, {"code": "c", "state": asked["state"]})
    assert again.status_code == 403


def test_user_id_of_an_earlier_provider_logs_nobody_in_until_its_holder_connects_again(people, provider):
    account = connected(people, provider)
    account.extra_data = {"id_token": {"iss": "https://earlier.example"}}
    account.save()
    refused = log_in(Client(), provider)
    assert refused.status_code == 403
    assert b"connected through another provider" in refused.content
    holder = Client()
    holder.force_login(people.bob)
    assert log_in(holder, provider).status_code == 302
    assert log_in(Client(), provider)["Location"] == "/"


def test_provider_groups_set_role_and_teams_at_each_login(people, provider, settings):
    connected(people, provider)
    alice = people.identity("alice")
    create_organisation(alice, "lab")
    for name in ("lab/vision", "lab/sound"):
        create_team(alice, name)
    settings.OIDC_GROUPS = parse_group_rules(
        "cn=staff,dc=x=operator; /vision = lab/vision:deployer; /sound=lab/sound; /gone=lab/gone"
    )
    bob = people.identity("bob")

    def told(*groups: str) -> tuple[str, dict[str, str]]:
        provider.changed_userinfo = {"groups": list(groups)}
        assert log_in(Client(), provider)["Location"] == "/"
        teams = TeamMembership.objects.filter(identity=bob).select_related("team__organisation", "role")
        return get_role_name(bob), {str(row.team): row.role.name for row in teams}

    assert told("cn=staff,dc=x", "/vision", "/gone") == ("operator", {"lab/vision": "deployer"})
    entry = AuditEntry.objects.get(path="/dms/me/provider/groups")
    assert (entry.actor, entry.request["Groups"][0]) == (bob.did, "/gone")
    assert told("cn=staff,dc=x", "/vision", "/gone")[0] == "operator"
    assert AuditEntry.objects.filter(path="/dms/me/provider/groups").count() == 1
    assert told("/sound") == ("viewer", {"lab/sound": "viewer"})
    assert told() == ("viewer", {})
    # The last administrator stays one.
    SocialAccount.objects.update(user=people.alice)
    assert log_in(Client(), provider)["Location"] == "/"
    assert get_role_name(alice) == "admin"


OVERAGE = {
    "_claim_names": {"groups": "src1"},
    "_claim_sources": {"src1": {"endpoint": "https://idp.example"}},
}
KEPT, LOST = ("operator", {"lab/vision": "deployer"}), ("viewer", {})


def after_login(people, provider) -> tuple[str, dict[str, str]]:
    assert log_in(Client(), provider)["Location"] == "/"
    bob = people.identity("bob")
    return get_role_name(bob), {
        str(row.team): row.role.name for row in TeamMembership.objects.filter(identity=bob)
    }


@pytest.fixture
def lab(people, provider) -> None:
    connected(people, provider)
    create_organisation(people.identity("alice"), "lab")
    create_team(people.identity("alice"), "lab/vision")


@pytest.mark.parametrize(
    ("claims", "userinfo", "wanted"),
    [
        ({"groups": None}, {"groups": None}, LOST),
        ({"groups": ["staff"]}, {"groups": {"staff": 1}}, KEPT),
        ({"groups": [{"name": "staff"}]}, {}, KEPT),
        (OVERAGE, {}, KEPT),
        ({"hasgroups": True}, {}, KEPT),
        (OVERAGE, {"groups": []}, LOST),
        ({"groups": []}, {}, LOST),
        ({}, {}, LOST),
    ],
)
def test_role_and_teams_are_kept_only_if_the_groups_claim_is_unreadable(
    people, provider, lab, settings, claims, userinfo, wanted
):
    settings.OIDC_GROUPS = parse_group_rules("staff=operator; staff=lab/vision:deployer")
    provider.changed_userinfo = {"groups": ["staff"]}
    assert after_login(people, provider) == KEPT
    provider.changed_claims, provider.changed_userinfo = claims, userinfo
    assert after_login(people, provider) == wanted


def test_wildcard_rules_only_add_rights_when_the_groups_are_unknown(people, provider, lab, settings):
    provider.changed_claims = OVERAGE
    assign_role(people.bob, "viewer")
    settings.OIDC_GROUPS = parse_group_rules("guests=viewer; *=deployer")
    assert after_login(people, provider) == ("viewer", {})
    settings.OIDC_GROUPS = parse_group_rules(
        "staff=operator; *=deployer; staff=lab/vision:deployer; *=lab/vision"
    )
    assert after_login(people, provider) == ("deployer", {"lab/vision": "viewer"})
    provider.changed_userinfo = {"groups": ["staff"]}
    assert after_login(people, provider) == KEPT
    provider.changed_userinfo = {}
    assert after_login(people, provider) == KEPT


def test_group_rules_parse_the_documented_syntax():
    assert parse_group_rules("") == ()
    assert parse_group_rules("*=viewer;") == (GroupRule("*", "viewer"),)
    for wrong in ("staff", "=viewer", "staff=", "staff=a/b/c", "staff=lab/vision:"):
        with pytest.raises(ValueError, match="DMS_OIDC_GROUPS"):
            parse_group_rules(wrong)


def test_backchannel_logout_ends_the_matching_sessions(people, provider):
    connected(people, provider)
    own, first, second = people.client("bob"), Client(), Client()
    provider.changed_claims = {"sid": "one"}
    log_in(first, provider)
    provider.changed_claims = {"sid": "two"}
    log_in(second, provider)
    assert 0 < first.session.get_expiry_age() <= 86_400

    def there() -> list[bool]:
        return [client.get("/").status_code == 200 for client in (own, first, second)]

    def tell(token: str) -> int:
        return Client(enforce_csrf_checks=True).post(LOGOUT, {"logout_token": token}).status_code

    asked = len(provider.asked)
    wrong = [{"aud": "another"}, {"iss": "https://evil.example"}, {"events": {}}, {"nonce": "n"}, {"exp": 1}]
    for changed in (*wrong, {"sub": None}, {"jti": None}):
        assert tell(provider.logout_token(**changed)) == 400, changed
    assert tell(provider.id_token()) == tell("a.b.c") == tell("") == 400
    # However many tokens come, the provider is asked once.
    assert len(provider.asked) - asked == 2
    assert there() == [True, True, True]
    assert tell(provider.logout_token(sid="one")) == 200
    assert there() == [True, False, True]
    # Without a login's name, all of the person's are meant.
    assert tell(provider.logout_token()) == 200
    assert there() == [True, False, False]
    assert Client().post("/account/oidc/other/logout/").status_code == 404


def test_query_parameters_cannot_alter_the_authorization_request(people, provider):
    asked = start_login(
        Client(), provider, f"{START}?scope=everything&auth_params=nonce%3Dmine%26prompt%3Dnone"
    )
    assert "everything" not in asked["scope"]
    assert "prompt" not in asked
    assert asked["nonce"] != "mine"


def test_new_user_needs_an_invitation_opened_in_the_same_browser(people, provider):
    answer = log_in(Client(), provider)
    assert b"No account here yet" in answer.content
    assert not User.objects.filter(username="paula").exists()
    client = Client()
    client.get(invite_person(by=people.identity("alice"), role="viewer")[1])
    assert log_in(client, provider)["Location"] == "/"
    paula = User.objects.get(username="paula")
    assert get_role_name(paula.identity) == "viewer"
    assert not paula.has_usable_password()
    # From now on without one.
    assert log_in(Client(), provider)["Location"] == "/"


@pytest.mark.parametrize(("offered", "made"), [("dora", "dora"), ("bob", "user"), ("", "user")])
def test_user_name_comes_from_the_invitation_if_the_provider_sends_none(people, provider, offered, made):
    provider.changed_userinfo = {"preferred_username": None}
    client = Client()
    client.get(invite_person(by=people.identity("alice"), role="viewer", name=offered)[1])
    assert log_in(client, provider)["Location"] == "/"
    assert SocialAccount.objects.get().user.username == made


def test_invitation_that_is_no_longer_valid_creates_no_account(people, provider):
    from dmsweb.accounts.roles import assign_role

    save_role("host", ["/dms/user", "/public", "/dms/node/hardware"])
    save_role("guest", ["/dms/node/hardware"])
    assign_role(people.bob, "host")
    path = invite_person(by=people.identity("bob"), role="guest")[1]
    client = Client()
    client.get(path)
    asked = start_login(client, provider)
    save_role("host", ["/dms/user"])
    answer = client.get(BACK, {"code": "c", "state": asked["state"]})
    assert answer.status_code == 403
    assert b"This invitation does not work" in answer.content
    assert not User.objects.filter(username="paula").exists()


def test_user_can_connect_and_disconnect_the_provider(people, provider):
    client = Client()
    client.post("/login/", {"login": "bob", "password": PASSWORD})
    page = client.get("/account/connections/")
    assert b"No provider is connected yet" in page.content
    assert b"Connect Acme" in page.content
    answer = log_in(client, provider, f"{START}?process=connect")
    assert answer["Location"] == "/account/connections/"
    page = client.get("/account/connections/")
    assert b"Acme" in page.content
    account = SocialAccount.objects.get(user=people.bob)
    assert log_in(Client(), provider)["Location"] == "/"
    people.bob.set_unusable_password()
    people.bob.save()
    client = people.client("bob")
    # The last way in stays.
    assert b"no password set up" in client.post("/account/connections/", {"account": account.pk}).content
    people.bob.set_password(PASSWORD)
    people.bob.save()
    client = Client()
    client.post("/login/", {"login": "bob", "password": PASSWORD})
    client.post("/account/connections/", {"account": account.pk})
    assert not SocialAccount.objects.exists()


LIES: list[tuple[dict[str, Any], bytes]] = [
    ({"changed_document": {"issuer": "https://evil.example"}}, b"names the issuer https://evil.example"),
    ({"changed_document": {"jwks_uri": ""}}, b"lacks jwks_uri"),
    ({"changed_claims": {"iss": "https://evil.example"}}, b"issued by somebody else"),
    ({"changed_claims": {"aud": "another site"}}, b"for another site"),
    ({"changed_claims": {"aud": ["dms", "another"]}}, b"for another site"),
    ({"changed_claims": {"nonce": "of another login"}}, b"belongs to another login"),
    ({"changed_claims": {"exp": 1}}, b"or the clock of this site is wrong"),
    ({"changed_claims": {"iat": 1 << 40}}, b"or the clock of this site is wrong"),
    ({"changed_userinfo": {"sub": "somebody else"}}, b"describes another person"),
    ({"changed_token": {"id_token": ""}}, b"sent no ID token"),
    ({"changed_token": {"id_token": "a.b.c"}}, b"cannot be read"),
    ({"changed_token": {"access_token": None}}, b"did not confirm the login"),
    ({"signs_with": rsa.generate_private_key(65537, 2048)}, b"signature of its ID token is wrong"),
]


def test_each_invalid_provider_response_is_refused_with_an_explanation(people, provider):
    connected(people, provider)
    honest = {name: getattr(provider, name) for lie, _ in LIES for name in lie}
    for lie, words in LIES:
        cache.clear()
        client = Client()
        asked = start_login(client, provider)
        for name, value in lie.items():
            setattr(provider, name, value)
        answer = client.get(BACK, {"code": "c", "state": asked["state"]})
        assert answer.status_code in (403, 502), lie
        assert words in answer.content, lie
        assert client.get("/").status_code == 302, lie
        for name, value in honest.items():
            setattr(provider, name, value)
    assert log_in(Client(), provider)["Location"] == "/"


def test_state_parameter_of_another_browser_is_refused_before_contacting_the_provider(people, provider):
    connected(people, provider)
    asked = start_login(Client(), provider)
    provider.asked.clear()
    for state in (asked["state"], "made-up", ""):
        answer = Client().get(BACK, {"code": "c", "state": state})
        assert answer.status_code == 403
        assert b"does not belong to a login that this browser began" in answer.content
    assert provider.asked == []


def test_response_from_a_different_issuer_is_refused(people, provider):
    connected(people, provider)
    client = Client()
    for issuer, status in (("https://evil.example", 403), (provider.url, 302)):
        asked = start_login(client, provider)
        answer = client.get(BACK, {"code": "c", "state": asked["state"], "iss": issuer})
        assert answer.status_code == status


def test_provider_error_is_shown_as_escaped_text(people, provider):
    client = Client()
    asked = start_login(client, provider)
    told = {"state": asked["state"], "error": "server_error", "error_description": "<script>no"}
    answer = client.get(BACK, told)
    assert answer.status_code == 403
    assert b"server_error &lt;script&gt;no" in answer.content
    asked = start_login(client, provider)
    for known in ({"state": asked["state"]}, {}):
        stopped = client.get(BACK, known | {"error": "access_denied"})
        assert stopped.status_code == 200
        assert b"The login through Acme was cancelled" in stopped.content


def test_unreachable_provider_gives_503_with_an_explanation(people, settings, provider):
    client = Client()
    asked = start_login(client, provider)
    apps = settings.SOCIALACCOUNT_PROVIDERS["openid_connect"]["APPS"]
    apps[0]["settings"]["server_url"] = "http://127.0.0.1:1"
    for answer in (client.post(START), client.get(BACK, {"code": "c", "state": asked["state"]})):
        assert answer.status_code == 503
        assert b"Acme cannot be reached" in answer.content
    assert client.post("/account/oidc/other/login/").status_code == 404


def test_symmetric_and_unsigned_tokens_are_refused():
    with run_identity_provider() as running:
        told = {"issuer": running.url, "client": running.client, "nonce": ""}
        claims = verify_id_token(running.id_token(), running.keys(), **told)
        assert claims["sub"] == running.sub
        for token in (
            jwt.encode(claims, None, "none", headers={"kid": KEY_ID}),
            jwt.encode(claims, jwt.Key.load("s" * 64, "HS256"), headers={"kid": KEY_ID}),
        ):
            with pytest.raises(UntrustedProviderError, match="not accepted here"):
                verify_id_token(token, running.keys(), **told)
        # A key without an id is found when it is the only one; among several nobody guesses.
        unnamed = jwt.encode(claims, jwt.Key.load(running.key, "RS256"))
        assert verify_id_token(unnamed, running.keys(), **told)["sub"] == running.sub
        two = {"keys": running.keys()["keys"] * 2}
        with pytest.raises(UntrustedProviderError, match="does not publish"):
            verify_id_token(unnamed, two, **told)
        no_keys: list[Any] = [None, [], {"keys": []}, {"keys": "x"}]
        for keys in no_keys:
            with pytest.raises(UntrustedProviderError):
                verify_id_token(unnamed, keys, **told)


@pytest.mark.parametrize("document", [None, [], {}, {"issuer": 1}])
def test_invalid_discovery_document_is_rejected(document):
    with pytest.raises(UntrustedProviderError):
        validate_discovery_document(document, "https://id.example")
