"""Links that add a computer to an account: to the caller's own, or to the new one of an invited person."""

from datetime import timedelta

from django.db import transaction
from django.db.models import Q

from capabilities.config.numbers import NUMBERS
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from capabilities.services import get_api_scope
from dmsweb.accounts.computer.registrations import require_capacity_for_computer
from dmsweb.accounts.models import PersonInvitation
from node.actors.registry import Call
from node.guests.rules import ACCOUNT_LINK_OFFERS
from node.models import Invitation
from node.peers.rules.invitations import InvitationLink
from node.peers.rules.reachability import list_link_warnings
from node.peers.services.endpoint import load_endpoint_settings
from node.peers.services.invitations import build_invitation_link, store_invitation


def invite_own_computer(call: Call, lifetime: timedelta) -> tuple[Invitation, InvitationLink]:
    """Create a link that adds a computer to the caller's account. The link is only returned; it is not stored."""
    account = call.invoker
    if account.user_id is None:
        raise Refusal(
            "no_account",
            f"{account} has no account here, and therefore no computers",
            status=409,
            hint=f"`{DMS} people invite --computer` creates a link for a new account",
        )
    scope = get_api_scope(account)
    if scope is not None and scope.describe_excess((), "", None):
        raise Refusal(
            "not_authorized",
            "a computer gets all your rights with no expiry, and the API token in use has limits or an expiry",
            status=403,
            hint="choose Add a computer on the page API tokens, or run this on a computer that has joined",
        )
    link = _build_account_link(call, lifetime)
    with transaction.atomic():
        require_capacity_for_computer(account)
        _require_capacity_for_link(call)
        return store_invitation(call, link, f"a computer of {account}"[:100], account=account), link


def add_computer_link(call: Call, invitation: PersonInvitation) -> InvitationLink:
    """Create a link with which a computer uses a person's new invitation. If that fails, delete the invitation."""
    try:
        link = _build_account_link(call, invitation.expires_at - call.now)
    except Refusal:
        invitation.delete()
        raise
    with transaction.atomic():
        invitation.computer_link = store_invitation(call, link, invitation.name[:100])
        invitation.save(update_fields=["computer_link"])
    return link


def list_computer_link_warnings(call: Call, link: InvitationLink) -> list[str]:
    """Return the reasons that may keep a computer from reaching this site with a new link."""
    return list_link_warnings(link, load_endpoint_settings().mode, may_consent=call.is_root)


def _build_account_link(call: Call, lifetime: timedelta) -> InvitationLink:
    return build_invitation_link(call, ACCOUNT_LINK_OFFERS, (), lifetime, lifetime)


def _require_capacity_for_link(call: Call) -> None:
    is_open = Q(used_at=None, ended_at=None, expires_at__gt=call.now)
    # Recent ones count, too, or else a guest could fill the database with links that expire at once.
    is_recent = Q(created_at__gt=call.now - timedelta(days=1))
    if (
        call.invoker.computer_invitations.filter(is_open | is_recent).count()
        >= NUMBERS.computer_links_of_account_max
    ):
        raise Refusal(
            "too_many_links",
            f"you have {NUMBERS.computer_links_of_account_max} computer links that are open or less than a day old",
            status=409,
            hint="use one of them, or wait until one expires",
        )
