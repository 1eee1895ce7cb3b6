"""API tokens, which give a program some or all rights of a person, and the credentials created with them."""

from collections.abc import Collection, Iterable
from datetime import datetime, timedelta
from hmac import compare_digest

from django.db import transaction
from django.db.models import Q, QuerySet
from django.utils import timezone
from knox.crypto import hash_token
from knox.settings import CONSTANTS

from capabilities.config.numbers import NUMBERS
from capabilities.models import Identity, Token
from capabilities.people.rules import check_capability_paths, normalize_capabilities
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Reason, Refusal, not_found
from capabilities.rules.times import DAY_S
from capabilities.services import authorize, ensure_user_identity, get_api_scope, revoke_issued_tokens
from deployments.addresses.publishing import publish_address
from deployments.addresses.services import revoke_service_tokens
from deployments.exec.services import revoke_ssh_logins
from deployments.hooks.services import remove_hook
from deployments.models import Access, Hook, ServiceToken, SubnetClient, WebAddress
from deployments.networks.client_services import disconnect_subnet_client
from deployments.networks.statements import DisconnectCause
from deployments.selectors import deployment_get
from dmsweb.accounts.computer.registrations import remove_computers
from dmsweb.accounts.live import announce_account_change
from dmsweb.accounts.models import ApiToken, PersonInvitation, User
from node.models import Invitation
from node.notices.channels import remove_notice_channel
from node.notices.models import Channel


@transaction.atomic
def create_api_token(
    user: User,
    name: str = "",
    *,
    capabilities: Iterable[str] = (),
    days: float | None = None,
    deployment: str = "",
    by: Identity | None = None,
) -> str:
    """Create an API token of the user and return its text, which is not stored.

    The token allows `capabilities` (empty: everything that the user may do) for `days`, and only for one `deployment`
    if that is given (an id, its beginning, or a name). Raises Refusal if the token would allow more than the user may
    do, or more than the API token with which `by` called.
    """
    now = timezone.now()
    lifetime_s = NUMBERS.api_token_lifetime_s if days is None else days * DAY_S
    if not 0 < lifetime_s <= NUMBERS.api_token_lifetime_max_s:
        max_days = NUMBERS.api_token_lifetime_max_s / DAY_S
        raise _build_range_refusal(
            "Days", f"the lifetime of a token must be more than 0 and at most {max_days:g} days"
        )
    lifetime = timedelta(seconds=lifetime_s)
    paths = normalize_capabilities(capabilities)
    identity = ensure_user_identity(user)
    if paths and (reasons := tuple(check_capability_paths(paths))):
        raise Refusal(
            "invalid_request", reasons[0].message, status=422, hint=reasons[0].hint, reasons=reasons
        )
    for path in paths:
        if not authorize(identity, path).allowed:
            raise Refusal(
                "not_authorized",
                f"{user} does not hold {path}, so their tokens cannot include it",
                status=403,
                hint="choose from the capabilities that `/me/` lists, or ask an administrator for another role",
                capability=path,
            )
    scope = get_api_scope(by) if by is not None else None
    if scope is not None and scope.until is not None and days is None:
        lifetime = min(lifetime, scope.until - now)
    deployment_id = deployment_get(by or identity, deployment).pk if deployment else ""
    if scope is not None and (reason := scope.describe_excess(paths, deployment_id, now + lifetime)):
        raise Refusal(
            "not_authorized", reason, status=403, hint="use a token with more rights, or the page API tokens"
        )
    # The lock makes a revocation of the creating token wait, so that it finds the new one.
    if scope is not None and any(
        ApiToken.objects.select_for_update().filter(token_key=scope.key).values_list("revoked_at", flat=True)
    ):
        raise _build_auth_refusal("token_revoked", "this API token has just been revoked")
    _, text = ApiToken.objects.create(
        user=user,
        expiry=lifetime,
        name=name[:64],
        capabilities=list(paths),
        deployment=deployment_id,
        made_with=scope.key if scope else "",
    )
    return str(text)


def list_valid_api_tokens(user: User) -> QuerySet[ApiToken]:
    """Return the user's valid tokens, newest first."""
    lasting = Q(expiry=None) | Q(expiry__gt=timezone.now())
    rows: QuerySet[ApiToken] = ApiToken.objects.filter(lasting, user=user, revoked_at=None)
    return rows.order_by("-created")


@transaction.atomic
def revoke_api_token(user: User, key: str) -> list[str]:
    """Revoke the user's API token whose first characters are `key`, and all that was created with it.

    Return the names of the other credentials that have ended. Raise Refusal if there is no such token.
    """
    now = timezone.now()
    rows = (
        ApiToken.objects.filter(user=user, token_key=key, revoked_at=None) if key else ApiToken.objects.none()
    )
    # The row stays for a while, so that callers with this token learn that it was revoked.
    if not rows.update(revoked_at=now, expiry=now):
        raise not_found("token", key)
    keys, owners, ended = [key], {user.pk}, []
    level = [key]
    # Each level is revoked before the next is read, so a token that one of them is creating cannot be missed.
    while children := list(ApiToken.objects.filter(made_with__in=level).select_related("user")):
        level = [child.token_key for child in children]
        valid = [child for child in children if child.expiry is None or child.expiry > now]
        ApiToken.objects.filter(pk__in=[child.pk for child in valid]).update(revoked_at=now, expiry=now)
        keys += level
        owners |= {child.user_id for child in valid}
        ended += [f"the API token {child} ({child.token_key})" for child in valid]
    revoke_ssh_logins(keys)
    for owner in owners:
        announce_account_change(owner)
    return ended + revoke_dependent_credentials(keys, now)


def authenticate_api_token(text: str) -> ApiToken:
    """Return the token with this text; raise Refusal if it is unknown, revoked or expired, or its owner is disabled."""
    row = find_api_token(text)
    if row is None:
        raise _build_auth_refusal(
            "not_authenticated", "this API token is not known here", "it may belong to another site"
        )
    if row.revoked_at is not None:
        raise _build_auth_refusal(
            "token_revoked", f"this API token was revoked at {row.revoked_at:%Y-%m-%d %H:%M:%S} UTC"
        )
    if row.expiry is not None and row.expiry <= timezone.now():
        raise _build_auth_refusal(
            "token_expired", f"this API token ended at {row.expiry:%Y-%m-%d %H:%M:%S} UTC"
        )
    if not row.user.is_active:
        raise _build_auth_refusal(
            "account_disabled", "the account of this API token is disabled", "ask an administrator"
        )
    return row


def _build_auth_refusal(
    code: str,
    detail: str,
    hint: str = f"create another one on the page API tokens or with `{DMS} people token`",
) -> Refusal:
    return Refusal(code, detail, status=401, hint=hint)


def _build_range_refusal(field: str, text: str) -> Refusal:
    return Refusal("invalid_request", f"{field}: {text}", status=422, reasons=(Reason("range", text, field),))


def find_api_token(text: str) -> ApiToken | None:
    """Return the API token with this text, also one that has ended."""
    digest = hash_token(text)
    rows = ApiToken.objects.filter(token_key=text[: CONSTANTS.TOKEN_KEY_LENGTH]).select_related("user")
    row: ApiToken | None = next((row for row in rows if compare_digest(digest, row.digest)), None)
    return row


def revoke_dependent_credentials(keys: Collection[str], now: datetime) -> list[str]:
    """End the credentials, other than API tokens, that the tokens with these keys have created. Return their names."""
    ended = remove_computers(keys)

    service_tokens = ServiceToken.objects.filter(made_with__in=keys, expires_at__gt=now)
    ended += [f"the service token {key}" for key in service_tokens.values_list("key", flat=True)]
    revoke_service_tokens(service_tokens)

    for hook in Hook.objects.filter(made_with__in=keys, deployment__delete_wanted=False):
        ended.append(f"the hook of {hook.deployment.name}")
        remove_hook(hook.deployment, by=hook.maker)

    for address in WebAddress.objects.filter(made_with__in=keys, access=Access.LINK):
        if address.deployment is not None:
            ended.append(f"the link to {address.name}")
            publish_address(address, address.deployment, Access.LOGIN, by=address.owner, link_ends_at=None)

    for client in SubnetClient.objects.filter(made_with__in=keys):
        ended.append(f"the connection of the computer {client}")
        disconnect_subnet_client(client, DisconnectCause.REVOKED)

    for channel in Channel.objects.filter(made_with__in=keys):
        ended.append(f"the notification channel {channel}")
        remove_notice_channel(channel)

    delegations = list(Token.objects.filter(made_with__in=keys, revoked_at=None, expires_at__gt=now))
    ended += [f"the delegation {token.pk}" for token in delegations]
    if delegations:
        revoke_issued_tokens(delegations)

    for_people = PersonInvitation.objects.filter(made_with__in=keys, used_at=None, expires_at__gt=now)
    for_sites = Invitation.objects.filter(made_with__in=keys, used_at=None, ended_at=None, expires_at__gt=now)
    ended += [f"the {invitation}" for invitation in for_people]
    ended += [f"the invitation link {invitation.pk} ({invitation})" for invitation in for_sites]
    for_people.delete()
    for_sites.update(ended_at=now)
    return ended
