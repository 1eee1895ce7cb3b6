"""Issues and checks the tickets and the service tokens that open a port.

A ticket is a signed text that no row stores. It allows any number of connections for a while, because a program opens
many. Each connection is checked again: the ticket says only who asked for which port, and that the audit log has an
entry about it.
"""

import secrets
from dataclasses import astuple, dataclass
from datetime import datetime, timedelta

from django.core import signing
from django.db.models import QuerySet

from capabilities.config.numbers import NUMBERS
from capabilities.limits.supplies import SharedSupply
from capabilities.models import Identity
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from capabilities.services import get_api_scope, get_api_token_key
from deployments.addresses.rules import PUBLISH, TOKEN_KEY_LENGTH, TOKEN_PREFIX, hash_access_secret
from deployments.exec.services import EXEC
from deployments.models import Allocation, Deployment, ServiceToken, WebAddress
from deployments.rules.paths import build_allocation_path
from deployments.selectors import describe_access_denial
from deployments.sharing.checks import find_allocation_refusal
from deployments.sharing.teams import broadcast_rights_change

OPEN = "/dms/node/deployment/open"
SALT = "dms.open"
CONNECTIONS = SharedSupply(
    "connections to ports", "open_connections_max", "too_many_connections", "close some of them"
)

# For one person and one deployment.
TOKENS_MAX = 100


@dataclass(frozen=True, slots=True)
class PortTicket:
    """The right to connect to a port. `site`: the holder is another site, which needs no login.

    A person's ticket outlasts its instance. It leads to the allocation of the same name while that is ready, and else
    to another copy of `service`, if it names one. Another site asks again. With `host`, the connection is made
    from inside the container, which takes the right to run commands there.
    """

    identity: int
    allocation: str
    port: int
    site: bool
    service: str = ""
    host: str = ""

    def text(self) -> str:
        """Return the signed ticket."""
        return signing.dumps(astuple(self), salt=SALT, compress=True)


def parse_port_ticket(text: str) -> PortTicket:
    """Return the ticket that this site signed; Refusal if it did not, or too long ago."""
    try:
        lifetime = timedelta(seconds=NUMBERS.open_ticket_lifetime_s)
        fields = signing.loads(text, salt=SALT, max_age=lifetime)
    except signing.BadSignature, ValueError:
        raise Refusal(
            "ticket_spent",
            "this ticket has expired, or is not of this site",
            status=403,
            hint=f"{OPEN} issues a new one",
        ) from None
    return PortTicket(*fields)


def find_port_refusal(identity: Identity, ticket: PortTicket) -> Refusal | None:
    """Return why the holder may not connect with the ticket, or None. Whether it runs is another question."""
    allocation = Allocation.objects.defer("spec").filter(pk=ticket.allocation).first()
    if allocation is None or identity.pk != ticket.identity:
        return Refusal("not_found", "the service no longer exists", status=404)
    command, user_path = ("exec", EXEC) if ticket.host else ("open", OPEN)
    path = build_allocation_path(allocation.deployment_id, command) if ticket.site else user_path
    return find_allocation_refusal(identity, allocation.pk, path)


def build_not_running_refusal(allocation: Allocation) -> Refusal:
    """Return the refusal for an allocation that does not run."""
    return Refusal("allocation_not_running", f"{allocation.name} is {allocation.status}", status=409)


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
