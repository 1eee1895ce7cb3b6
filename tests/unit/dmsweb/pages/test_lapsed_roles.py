"""A role whose token is revoked or has expired is not shown as if it held."""

import pytest
from django.utils import timezone

from capabilities.models import Token
from capabilities.services import revoke_issued_tokens
from dmsweb.accounts.roles import assign_role
from dmsweb.accounts.services import list_accounts, set_user_active

pytestmark = pytest.mark.ci


def list_lapses() -> dict[str, str]:
    return {account["name"]: account["role_lapse"] for account in list_accounts() if account["role_lapse"]}


@pytest.mark.parametrize(
    ("end_tokens", "lapse", "sentence"),
    [
        (revoke_issued_tokens, "revoked", "was revoked"),
        (lambda tokens: tokens.update(expires_at=timezone.now()), "expired", "has expired"),
        (lambda tokens: tokens.delete(), "expired", "has expired"),
    ],
    ids=["revoked", "expired", "deleted"],
)
def test_lapsed_role_is_marked_until_it_is_given_again(people, end_tokens, lapse, sentence):
    end_tokens(Token.objects.filter(holding__identity=people.identity("bob")))
    assert list_lapses() == {"bob": lapse}
    assert f"deployer ({lapse})" in people.client("alice").get("/people/").text
    home = people.client("bob").get("/").text
    assert f"<strong>deployer</strong> {sentence}" in home
    assert "Cores free now" not in home
    assert "data-chart" not in home

    assign_role(people.bob, "deployer")
    assert list_lapses() == {}
    home = people.client("bob").get("/").text
    assert "Your role" not in home
    assert "Cores free now" in home


def test_role_of_disabled_account_has_not_lapsed(people):
    set_user_active(people.bob, False)
    assert list_lapses() == {}
