"""The rows of computers. A computer and its API token begin and end together."""

from collections.abc import Collection
from datetime import timedelta
from typing import Final

from allauth.usersessions.models import UserSession
from django.contrib.sessions.models import Session
from django.db import transaction
from django.utils import timezone

from capabilities.caller import LOGIN_MADE_WITH
from capabilities.config.numbers import NUMBERS
from capabilities.key import custody
from capabilities.models import Identity
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from dmsweb.accounts.models import ApiToken, LoginLink
from node.models import Computer
from node.peers.services.endpoint import reload_endpoint
from node.peers.services.peers import refresh_peer_pages

SEEN_PRECISION: Final = timedelta(minutes=1)
TOKEN_NAME_PREFIX: Final = "computer "  # noqa: S105 - a name, no secret
TOKEN_PURPOSE: Final = b"dms:computer-token:1"


@transaction.atomic
def register_computer(account: Identity, endpoint_key: str, name: str) -> Computer:
    """Store a computer with a new API token, and make the endpoint accept its key."""
    require_capacity_for_computer(account)
    # The token never expires, because the computer could not get another by itself.
    token, text = ApiToken.objects.create(
        user=account.user, expiry=None, name=f"{TOKEN_NAME_PREFIX}{name}"[:64]
    )
    reload_endpoint()
    return Computer.objects.create(
        identity=account,
        endpoint_key=endpoint_key,
        name=name,
        token_key=token.token_key,
        sealed_token=custody.seal_secret(text.encode(), TOKEN_PURPOSE),
        last_seen_at=timezone.now(),
    )


def require_capacity_for_computer(account: Identity) -> None:
    """Refuse a further computer of an account that has the maximum. This locks the account until the commit."""
    locked = Identity.objects.select_for_update(no_key=True).get(pk=account.pk)
    if locked.computers.count() >= NUMBERS.computers_of_account_max:
        raise Refusal(
            "too_many_computers",
            f"{account} has {NUMBERS.computers_of_account_max} computers, which is the maximum",
            status=409,
            hint=f"`{DMS} people computers list` shows them; revoke one",
        )


def unseal_computer_token(computer: Computer) -> str:
    """Return the text of a computer's API token."""
    return custody.unseal_secret(bytes(computer.sealed_token), TOKEN_PURPOSE).decode()


def is_computer_token(token: ApiToken) -> bool:
    """Say, without a query, whether an API token is that of a computer."""
    return token.expiry is None and token.name.startswith(TOKEN_NAME_PREFIX)


def record_computer_seen(token_key: str) -> None:
    """Note a request of the computer that has this API token, if there is one."""
    now = timezone.now()
    outdated = Computer.objects.filter(token_key=token_key).exclude(last_seen_at__gt=now - SEEN_PRECISION)
    # With SQLite, an update waits for other writers even if it changes no row.
    if outdated.exists():
        outdated.update(last_seen_at=now)


def remove_computers(token_keys: Collection[str]) -> list[str]:
    """Delete the computers of these revoked API tokens, and end their browser logins. Return their names."""
    computers = list(Computer.objects.filter(token_key__in=token_keys).select_related("identity"))
    if not computers:
        return []
    LoginLink.objects.filter(made_with__in=token_keys).delete()
    logins = UserSession.objects.filter(user__in=[computer.identity.user_id for computer in computers])
    for session in Session.objects.filter(pk__in=logins.values("session_key")):
        if session.get_decoded().get(LOGIN_MADE_WITH) in token_keys:
            logins.filter(session_key=session.pk).delete()
            session.delete()
    for computer in computers:
        computer.delete()
    reload_endpoint()
    refresh_peer_pages()
    return [f"the computer {computer}" for computer in computers]
