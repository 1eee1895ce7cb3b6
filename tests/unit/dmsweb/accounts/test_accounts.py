"""Accounts, login links, passwords and roles."""

import threading
from datetime import timedelta

import pytest
from django.db import connections
from django.utils import timezone

from capabilities.key import custody
from capabilities.key.rules.did import encode_did_key
from capabilities.rules.refusal import Refusal
from capabilities.services import authorize, ensure_peer_identity, is_root, load_identity_signer
from dmsweb.accounts.models import ApiToken, LoginLink
from dmsweb.accounts.services import (
    create_login_link,
    create_user,
    get_user_by_name,
    redeem_login_link,
    set_user_password,
)
from dmsweb.accounts.token.services import create_api_token, revoke_api_token
from tests.support.node.messaging import create_local_site

pytestmark = [pytest.mark.django_db(databases=["default", "nonces"]), pytest.mark.postgresql]


@pytest.fixture
def here():
    with create_local_site() as made:
        yield made


def test_account_has_a_did_and_its_private_key_is_encrypted(here):
    identity = create_user("carol").identity
    assert encode_did_key(load_identity_signer(identity).public) == identity.did
    sealed = bytes(identity.sealed_key or b"")
    assert custody.unseal_secret(sealed) not in sealed
    assert not is_root(identity)
    assert is_root(create_user("dave", admin=True).identity)


def test_key_encrypted_by_another_site_is_refused_with_that_reason(here, settings, tmp_path):
    sealed = custody.seal_secret(b"secret")
    assert custody.unseal_secret(sealed) == b"secret"
    with pytest.raises(Refusal, match="another site key"):
        custody.unseal_secret(sealed[:-1] + bytes([sealed[-1] ^ 1]))
    with pytest.raises(Refusal, match="another site key"):
        custody.unseal_secret(b"short")
    with pytest.raises(Refusal, match="does not hold the private key"):
        load_identity_signer(ensure_peer_identity("did:key:z6MkhaXgBZDvotDkL5257faiztiGiC2QtKLGpbnnEGta2doK"))


@pytest.mark.parametrize("name", ["person", "", "with space", "x" * 200])
def test_taken_or_invalid_user_name_is_refused(here, name):
    with pytest.raises(Refusal) as caught:
        create_user(name)
    assert caught.value.code == "invalid_request"
    assert caught.value.reasons


def test_weak_passwords_are_refused_with_every_reason(here):
    with pytest.raises(Refusal) as caught:
        create_user("carol", "abc")
    assert len(caught.value.reasons) >= 2
    user = create_user("carol", "correct horse battery")
    assert user.check_password("correct horse battery")
    set_user_password(user, "another horse battery")
    assert get_user_by_name("carol").check_password("another horse battery")
    with pytest.raises(Refusal, match="not found"):
        get_user_by_name("nobody")


def test_login_link_works_once_and_expires(here):
    secret = create_login_link(here.person.user).rsplit("/", 1)[1]
    assert secret not in LoginLink.objects.get().digest
    assert redeem_login_link(secret).user == here.person.user
    for used in (secret, "unknown"):
        with pytest.raises(Refusal, match="used or has expired"):
            redeem_login_link(used)
    late = create_login_link(here.person.user).rsplit("/", 1)[1]
    LoginLink.objects.update(expires_at=timezone.now() - timedelta(seconds=1))
    with pytest.raises(Refusal):
        redeem_login_link(late)


@pytest.mark.django_db(transaction=True, databases=["default", "nonces"])
def test_concurrent_uses_of_a_login_link_log_in_only_once(here):
    secret = create_login_link(here.person.user).rsplit("/", 1)[1]
    start, outcomes = threading.Barrier(4), []

    def click():
        start.wait()
        try:
            outcomes.append(redeem_login_link(secret).user.username)
        except Refusal as refusal:
            outcomes.append(refusal.code)
        finally:
            connections.close_all()

    threads = [threading.Thread(target=click) for _ in range(4)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert sorted(outcomes) == ["login_link_spent"] * 3 + ["person"]


def test_api_token_can_be_revoked_only_by_its_owner(here):
    create_api_token(here.person.user, "laptop")
    key = ApiToken.objects.get().token_key
    with pytest.raises(Refusal, match="not found"):
        revoke_api_token(here.root.user, key)
    revoke_api_token(here.person.user, key)
    assert not ApiToken.objects.filter(revoked_at=None).exists()


def test_authorization_decision_includes_its_reason(here):
    decision = authorize(here.person, "/dms/cap/anchor")
    assert not decision.allowed
    assert "/dms/cap/anchor" in decision.why
    assert authorize(here.person, "/public/hello").token_keys
