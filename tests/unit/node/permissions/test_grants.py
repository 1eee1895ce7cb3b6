"""Grants that end: told in time, told once, and given again with an overlap."""

from collections.abc import Iterator
from datetime import UTC, datetime, timedelta

import pytest
from django.utils import timezone
from hypothesis import given
from hypothesis import strategies as st

from capabilities import services
from capabilities.key.rules.did import encode_did_key
from capabilities.key.rules.keys import PrivateKey
from capabilities.models import Token
from capabilities.rules.refusal import Refusal
from capabilities.token import services as grants
from capabilities.token.rules.tokens import TokenList
from capabilities.token.services import is_expiring_soon
from node.actors import invocation
from node.models import NodeEvent
from tests.support.node.messaging import LocalSite, create_local_site
from workers.tasks import monitor

pytestmark = pytest.mark.django_db
EVE = encode_did_key(PrivateKey.generate().public)
BEGAN = datetime(2026, 1, 1, tzinfo=UTC)


@given(st.timedeltas(timedelta(seconds=1), timedelta(days=20_000)), st.floats(0, 1.2))
def test_warning_period_is_last_quarter_and_at_most_14_days(life: timedelta, share: float) -> None:
    now, end = BEGAN + life * share, BEGAN + life
    soon = is_expiring_soon(BEGAN, end, now)
    assert soon is (now < end and end - now <= min(timedelta(days=14), life / 4))
    # Whoever looks each hour finds whatever lives for some hours before it ends.
    if life > timedelta(hours=5):
        looks = [end - timedelta(hours=hours) for hours in (0.5, 1)]
        assert all(is_expiring_soon(BEGAN, end, look) for look in looks)


@pytest.fixture
def here() -> Iterator[LocalSite]:
    with create_local_site() as made:
        yield made


def granted(here: LocalSite, days: float, age: float, *paths: str) -> Token:
    """Return a grant for so many days of which so many have passed."""
    services.grant_capabilities(
        here.node.identity, EVE, paths or ("/dms/node",), timedelta(days=days), depth=2
    )
    row = Token.objects.filter(subject=EVE).latest("pk")
    now = timezone.now()
    moments = {
        "created_at": now - timedelta(days=age),
        "expires_at": now + timedelta(days=days - age),
        "warned_at": None,
    }
    Token.objects.filter(pk=row.pk).update(**moments)
    return Token.objects.get(pk=row.pk)


def test_expiring_grant_is_reported_once_and_can_be_renewed(here: LocalSite) -> None:
    old = granted(here, 100, 95)
    granted(here, 100, 10, "/public")
    assert [row.pk for row in grants.list_expiring_grants(timezone.now())] == [old.pk]
    for _ in range(2):
        monitor.warn_of_expiring_grants()
    (event,) = NodeEvent.objects.filter(kind="grant")
    assert f"./dms people cap renew {old.pk}" in event.text
    made = invocation.invoke(
        identity=here.root, path="/dms/cap/renew", payload={"ID": old.pk}, source="rest"
    ).wire()
    (token,) = TokenList.from_document(made["Token"]).tokens
    fresh = Token.objects.filter(subject=EVE).latest("pk")
    assert (fresh.capabilities, token.depth, token.subject) == (old.capabilities, 2, EVE)
    assert timedelta(days=99) < fresh.expires_at - timezone.now() <= timedelta(days=100)
    assert old.expires_at > timezone.now()  # both count until the first one ends
    assert grants.list_expiring_grants(timezone.now()) == []


def test_renewal_cannot_outlive_parent_or_undo_revocation(here: LocalSite) -> None:
    services.grant_capabilities(here.node.identity, here.person.did, ["/dms/node"], timedelta(days=2))
    services.delegate_capabilities(here.person, EVE, ["/dms/node"], timedelta(days=1))
    row = Token.objects.get(subject=EVE)
    again = grants.renew_grant(row)
    assert again.chain is not None
    assert again.issuer == here.person.did
    assert again.expires_ns <= again.chain.expires_ns
    services.revoke_issued_token(row)
    with pytest.raises(Refusal, match="cannot be renewed"):
        grants.renew_grant(Token.objects.get(pk=row.pk))
    with pytest.raises(Refusal) as stranger:
        invocation.invoke(identity=here.person, path="/dms/cap/renew", payload={"ID": row.pk}, source="rest")
    assert stranger.value.status in (403, 404)


def test_role_tokens_get_no_expiry_warning(here: LocalSite) -> None:
    now = timezone.now()
    Token.objects.filter(subject=here.person.did).update(
        created_at=now - timedelta(days=100), expires_at=now + timedelta(days=1)
    )
    assert grants.list_expiring_grants(now) == []


def test_invitation_tokens_get_no_expiry_warning(here: LocalSite, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("DMS_ADVERTISE", "http://127.0.0.1:8765")
    invocation.invoke(identity=here.root, path="/dms/node/peers/invite", payload={}, source="rest")
    link = Token.objects.latest("pk")
    now = timezone.now()
    Token.objects.filter(pk=link.pk).update(
        created_at=now - timedelta(days=36), expires_at=now + timedelta(days=1)
    )
    assert grants.list_expiring_grants(now) == []
