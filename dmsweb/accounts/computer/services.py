"""Lists and revokes computers, and logs their browsers in to the dashboard."""

from django.db import transaction
from django.db.models import QuerySet

from capabilities.models import Identity
from capabilities.people.models import RoleHolding
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal, not_found
from capabilities.services import authorize, get_api_scope
from dmsweb.accounts.models import User
from dmsweb.accounts.roles import require_can_grant
from dmsweb.accounts.services import create_login_link
from dmsweb.accounts.token.services import revoke_api_token
from node.models import Computer

# Whoever may shut out people or guests manages their computers, too.
MANAGING_CAPABILITIES = ("/dms/user/disable", "/dms/node/onboarding/lending/clean")


def computers_visible_to(identity: Identity) -> QuerySet[Computer]:
    """Return the identity's own computers, or all if it manages people or lending."""
    computers = Computer.objects.select_related("identity").order_by("identity__name", "pk")
    if any(authorize(identity, path).allowed for path in MANAGING_CAPABILITIES):
        return computers
    return computers.filter(identity=identity)


@transaction.atomic
def revoke_computer(pk: int, *, by: Identity) -> list[str]:
    """Revoke a computer's API token, which removes the computer. Return the names of all that has ended with it."""
    computer = computers_visible_to(by).filter(pk=pk).first()
    if computer is None:
        raise not_found("computer", pk)
    holding = RoleHolding.objects.filter(identity=computer.identity).first()
    if holding is not None and computer.identity != by:
        require_can_grant(by, holding.role.capabilities, f"the role {holding.role}")
    return revoke_api_token(User.objects.get(identity=computer.identity), computer.token_key)


def create_computer_login_link(caller: Identity) -> str:
    """Return the path of a one-time login link for the account of the computer whose API token has called."""
    scope = get_api_scope(caller)
    if scope is None or scope.is_login or not caller.computers.filter(token_key=scope.key).exists():
        raise Refusal(
            "not_a_computer",
            "only the API token of a computer that has joined this site can create a login link",
            status=409,
            hint=f"log in with a password, or ask for a link from `{DMS} people login-link`",
        )
    return create_login_link(User.objects.get(identity=caller), made_with=scope.key)
