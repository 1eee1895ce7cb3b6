"""Service tokens. Each opens one port of one deployment, with the right of the person who created it."""

import secrets
from datetime import datetime, timedelta

from django.db.models import QuerySet

from capabilities.config.numbers import NUMBERS
from capabilities.models import Identity
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from capabilities.services import get_api_scope, get_api_token_key
from deployments.addresses.rules import PUBLISH, TOKEN_KEY_LENGTH, TOKEN_PREFIX, hash_access_secret
from deployments.models import Deployment, ServiceToken, WebAddress
from deployments.selectors import describe_access_denial
from deployments.sharing.teams import broadcast_rights_change

# For one person and one deployment.
TOKENS_MAX = 100


def create_service_token(
    address: WebAddress,
    deployment: Deployment,
    *,
    by: Identity,
    name: str,
    for_s: float | None,
    now: datetime,
) -> tuple[ServiceToken, str]:
    """Create a token, and return it with its text, which is not stored. It cannot outlast the API token of `by`."""
    if for_s is not None and for_s > NUMBERS.api_token_lifetime_max_s:
        max_days = timedelta(seconds=NUMBERS.api_token_lifetime_max_s).days
        raise Refusal("invalid_request", f"a token lasts at most {max_days} days", status=422)
    ends_at = now + timedelta(seconds=for_s or NUMBERS.api_token_lifetime_s)
    scope = get_api_scope(by)
    if scope is not None and scope.until is not None and ends_at > scope.until:
        if for_s is not None:
            text = f"a token created with this API token must end by {scope.until:%Y-%m-%d %H:%M} UTC"
            raise Refusal("not_authorized", text, status=403, hint="ask for a shorter time")
        ends_at = scope.until
    if (
        ServiceToken.objects.filter(deployment=deployment, identity=by, expires_at__gt=now).count()
        >= TOKENS_MAX
    ):
        raise Refusal(
            "too_many_tokens",
            f"you have {TOKENS_MAX} tokens for {deployment}",
            status=409,
            hint=f"{DMS} deployments service-token list {deployment.pk[:8]} shows them; revoke one",
        )
    text = TOKEN_PREFIX + secrets.token_hex(32)
    row = ServiceToken.objects.create(
        address=address,
        deployment=deployment,
        identity=by,
        made_with=get_api_token_key(by),
        name=name,
        key=text[:TOKEN_KEY_LENGTH],
        digest=hash_access_secret(text),
        created_at=now,
        expires_at=ends_at,
    )
    return row, text


def find_service_token(text: str, now: datetime) -> ServiceToken | None:
    """Return the token with this text; None if it has ended, or if the account of its creator is disabled."""
    rows = ServiceToken.objects.select_related("address", "identity").filter(identity__user__is_active=True)
    return rows.filter(digest=hash_access_secret(text), expires_at__gt=now).first()


def list_visible_service_tokens(
    identity: Identity, deployment: Deployment, now: datetime
) -> QuerySet[ServiceToken]:
    """Return the valid tokens that a person may list and revoke: their own, or all if they manage the deployment."""
    rows = ServiceToken.objects.select_related("address", "identity")
    rows = rows.filter(deployment=deployment, expires_at__gt=now)
    return rows.filter(identity=identity) if describe_access_denial(identity, deployment, PUBLISH) else rows


def revoke_service_tokens(rows: QuerySet[ServiceToken]) -> None:
    """Delete tokens. Their open connections end."""
    if people := list(rows.values_list("identity", flat=True)):
        rows.delete()
        broadcast_rights_change(Identity.objects.filter(pk__in=people))


def prune_service_tokens(now: datetime) -> int:
    """Delete the tokens that have expired."""
    return ServiceToken.objects.filter(expires_at__lt=now).delete()[0]
