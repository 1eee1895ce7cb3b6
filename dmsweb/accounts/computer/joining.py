"""A computer redeems a link. The link decides the account: a new guest's, an invited person's, or an existing one."""

from django.db import transaction

from capabilities.key.rules.keys import KeyType, PublicKey
from capabilities.models import Identity
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from capabilities.selectors import get_site_identity
from capabilities.services import ensure_user_identity
from dmsweb.accounts.computer.registrations import register_computer
from dmsweb.accounts.guests import create_guest_account, renew_guest_agreement
from dmsweb.accounts.invitation.services import accept_invitation_of_computer
from dmsweb.accounts.models import User
from node.actors.registry import Call
from node.guests.names import derive_account_name, derive_computer_name
from node.guests.rules import ACCOUNT_LINK_OFFERS, build_computer_proof_bytes
from node.machines.services.hardware import record_node_event
from node.models import Computer, Invitation, Peer
from node.peers.rules.invitations import POOL
from node.peers.services.invitations import (
    build_used_refusal,
    consume_invitation,
    get_caller_invitation,
    notify_of_invitation_use,
)
from node.peers.services.peers import refresh_peer_pages
from node.statements import ComputerJoined

ASK_FOR_POOL_LINK = f"ask for a new link from `{DMS} machines invite --pool`"


def join_computer(call: Call, *, key: str, proof: bytes, user_name: str, host_name: str) -> Computer:
    """Redeem the link whose key has signed the call, and return the computer. The same computer may ask again."""
    link = get_caller_invitation(call)
    _require_link_for_computers(link, call)
    signed = build_computer_proof_bytes(get_site_identity().did, link.did)
    if not PublicKey(KeyType.Ed25519, bytes.fromhex(key)).verify(signed, proof):
        raise Refusal("bad_proof", "nothing proves that the computer with this key uses the link", status=403)
    with transaction.atomic():
        # Joins take turns, so that each finds the names and the keys that those before it have taken.
        Identity.objects.select_for_update(no_key=True).get(pk=get_site_identity().pk)
        link = Invitation.objects.select_for_update(no_key=True).get(pk=link.pk)
        computer = Computer.objects.filter(endpoint_key=key).first()
        if link.used_at and (computer is None or computer.identity.did != link.used_by):
            raise build_used_refusal(link)
        if computer is None:
            _refuse_key_of_site(key)
            account = link.account or _create_account(link, user_name)
            computer = register_computer(account, key, derive_computer_name(host_name))
        else:
            _require_link_for_account(link, computer.identity)
            if link.admits_guest and not link.used_at:
                renew_guest_agreement(computer.identity, link.member_until)
        if consume_invitation(link, computer.identity.did):
            _announce_computer(call, link, computer)
    return computer


def _require_link_for_computers(link: Invitation, call: Call) -> None:
    if tuple(link.offers) == ACCOUNT_LINK_OFFERS:
        return
    if not link.admits_guest:
        raise Refusal("link_needs_site", _explain_site_only_link(link), status=409, hint=ASK_FOR_POOL_LINK)
    if link.member_until <= call.now:
        raise Refusal(
            "invitation_expired",
            f"the agreement that this link offers expired on {link.member_until:%Y-%m-%d %H:%M} UTC",
            status=410,
            hint=ASK_FOR_POOL_LINK,
        )


def _explain_site_only_link(link: Invitation) -> str:
    if link.is_shared:
        return "this link was made with --shared, and only a site can be a member of a shared pool"
    if POOL not in link.offers:
        return "this link lends no machines, so it is of use only to a site"
    return "this link was made before the site's upgrade, when links worked only for sites"


def _refuse_key_of_site(key: str) -> None:
    if Peer.objects.filter(endpoint_key=key).exists():
        raise Refusal(
            "key_in_use",
            "this key belongs to a site that is known here, and a computer needs a key of its own",
            status=409,
        )


def _require_link_for_account(link: Invitation, account: Identity) -> None:
    """Refuse a link that is not meant for the account to which the computer already belongs."""
    if account.is_disabled:
        raise Refusal(
            "account_disabled",
            f"this computer belongs to the account {account}, which is disabled",
            status=403,
            hint="ask an administrator of the site to enable the account, or to revoke the computer",
        )
    if link.admits_guest and account.is_guest_account:
        ended_at = account.guest_agreement.ended_at
        if ended_at is not None and link.created_at <= ended_at:
            raise Refusal(
                "invitation_ended",
                f"the agreement with {account} was ended on {ended_at:%Y-%m-%d %H:%M} UTC, after this link was made",
                status=410,
                hint=ASK_FOR_POOL_LINK,
            )
    elif link.account != account and link.used_by != account.did:
        raise Refusal(
            "key_in_use",
            f"this computer already belongs to the account {account} here, and the link is for another",
            status=409,
            hint=f"to change the account, first revoke the computer: {DMS} people computers revoke ID",
        )


def _create_account(link: Invitation, user_name: str) -> Identity:
    # Pages and commands name sites and nodes in the same places as people.
    taken = (
        *User.objects.values_list("username", flat=True),
        *Identity.objects.values_list("name", flat=True),
        *Peer.objects.values_list("name", flat=True),
    )
    name = derive_account_name((link.note, user_name), taken)
    if link.admits_guest:
        return create_guest_account(name, link.member_until)
    return ensure_user_identity(accept_invitation_of_computer(link, name))


def _announce_computer(call: Call, link: Invitation, computer: Computer) -> None:
    joined = ComputerJoined(str(computer.identity), computer.name)
    record_node_event(call.node, "invitation", joined, actor=link.created_by.did)
    refresh_peer_pages()
    notify_of_invitation_use(link, str(joined), "/lending/" if link.admits_guest else "")
