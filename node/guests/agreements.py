"""Ends, suspends and extends the agreements of guest accounts, and removes such accounts."""

from datetime import datetime

from django.db import transaction
from django.db.models import Q

from capabilities.models import Identity, Token
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from capabilities.rules.statements import Statement
from capabilities.rules.times import ns_to_datetime
from capabilities.selectors import get_site_identity
from capabilities.services import grant_capabilities, revoke_issued_tokens
from capabilities.token.rules.tokens import Token as SignedToken
from node.guests.agreement_selectors import query_guest_agreements
from node.guests.rules import FETCH_CAPABILITIES, WORK_CAPABILITIES
from node.guests.signals import guest_agreement_ended
from node.machines.services.hardware import record_node_event
from node.models import GuestAgreement
from node.notices.rules import Kind
from node.notices.services import notify_operators
from node.pages.live import format_account_group, publish_live_update
from node.peers.services.endpoint import reload_endpoint
from node.peers.services.peers import refresh_peer_pages
from node.selectors import get_site_node
from node.statements import AgreementEnded, AgreementEndedThere, AgreementExpired, SiteBlocked, SiteUnblocked


@transaction.atomic
def end_guest_agreement(agreement: GuestAgreement, now: datetime, *, by: Identity | None) -> int:
    """Take a guest account's right to run work, and stop its work. Return the number of revoked tokens.

    `by` is the lender or the guest, and None for an expiry. The guest can still fetch results and logs.
    """
    agreement = _lock_agreement(agreement)
    guest = agreement.identity
    if agreement.ended_at is not None or (by is None and agreement.is_in_force(now)):
        return 0  # another process has just ended or extended it
    agreement.ended_at = min(now, agreement.expires_at)
    agreement.save(update_fields=["ended_at"])
    revoked = _revoke_work_tokens(guest, now)
    if by is None or by == guest:
        event = AgreementEndedThere(str(guest)) if by else AgreementExpired(str(guest))
        notify_operators(
            Kind.AGREEMENT_ENDED,
            key=f"{guest.did}:{now.timestamp()}",
            title=f"{guest} has left" if by else f"The agreement with {guest} has expired",
            text="This guest's work stops. Their files stay here until you clean up after them.",
            path="/lending/",
        )
        _announce_change(guest, event, by)
    else:
        _announce_change(guest, AgreementEnded(str(guest)), by)
    guest_agreement_ended.send(sender=None, agreement=agreement, now=now)
    return revoked


def end_expired_agreements(now: datetime) -> None:
    """End the agreements whose time is over. Their tokens have expired by themselves, but their work still runs."""
    for agreement in query_guest_agreements().filter(ended_at=None, expires_at__lte=now):
        end_guest_agreement(agreement, now, by=None)


def extend_agreement_to_token(token: SignedToken) -> None:
    """Let a guest account's agreement last as long as a renewed token, if this token gives the right to run work."""
    gives_work = not set(WORK_CAPABILITIES).isdisjoint(token.capabilities)
    if gives_work and token.issuer == get_site_identity().did:
        for agreement in GuestAgreement.objects.filter(identity__did=token.subject):
            agreement.expires_at = max(agreement.expires_at, ns_to_datetime(token.expires_ns))
            agreement.ended_at = None
            agreement.save(update_fields=["expires_at", "ended_at"])
            refresh_peer_pages()


@transaction.atomic
def block_guest_account(agreement: GuestAgreement, now: datetime, *, by: Identity, reason: str = "") -> None:
    """Refuse all requests of a guest account, and start none of its work. Running work goes on, as a site's does."""
    guest = _lock_agreement(agreement).identity
    if guest.is_disabled:
        raise Refusal("already_blocked", f"{guest} is blocked already", status=409)
    _set_account_active(guest, active=False)
    _revoke_work_tokens(guest, now)
    _announce_change(guest, SiteBlocked(str(guest), reason), by)


@transaction.atomic
def unblock_guest_account(agreement: GuestAgreement, now: datetime, *, by: Identity) -> None:
    """Give a blocked guest account the rights that its agreement still includes."""
    agreement = _lock_agreement(agreement)
    guest = agreement.identity
    if not guest.is_disabled:
        raise Refusal("not_blocked", f"{guest} is not blocked", status=409)
    _set_account_active(guest, active=True)
    if agreement.is_in_force(now):
        grant_capabilities(get_site_identity(), guest.did, WORK_CAPABILITIES, agreement.expires_at - now)
    _announce_change(guest, SiteUnblocked(str(guest)), by)


@transaction.atomic
def remove_guest_account(guest: Identity) -> None:
    """Disable a guest account for good, and delete its computers and its agreement. Usage and costs keep its name."""
    for agreement in GuestAgreement.objects.select_for_update().filter(identity=guest):
        if agreement.ended_at is None:
            raise build_not_ended_refusal(guest)  # a new link has just renewed it
        agreement.delete()
    guest.computers.all().delete()
    _set_account_active(guest, active=False)
    refresh_peer_pages()


def build_not_ended_refusal(guest: Identity) -> Refusal:
    """Return the refusal to clean up after a guest of either kind whose agreement goes on."""
    return Refusal(
        "site_not_ended",
        f"{guest} may still use what it has stored here",
        status=409,
        hint=f"end the agreement first: {DMS} machines peers end {guest.did}",
    )


def _lock_agreement(agreement: GuestAgreement) -> GuestAgreement:
    locked = query_guest_agreements().select_for_update(of=("self",)).filter(pk=agreement.pk).first()
    if locked is None:
        raise Refusal("not_found", f"{agreement.identity} has been removed", status=404)
    return locked


def _revoke_work_tokens(guest: Identity, now: datetime) -> int:
    """Revoke all that lets a guest do more than fetch, and all that they have delegated."""
    valid = Token.objects.filter(
        Q(subject=guest.did) | Q(issuer=guest.did), context="", revoked_at=None, expires_at__gt=now
    )
    return len(
        revoke_issued_tokens(
            row
            for row in valid
            if row.issuer == guest.did or not set(row.capabilities).issubset(FETCH_CAPABILITIES)
        )
    )


def _set_account_active(guest: Identity, *, active: bool) -> None:
    assert guest.user is not None
    guest.user.is_active = active
    guest.user.save(update_fields=["is_active"])
    publish_live_update(format_account_group(guest.user.pk))
    reload_endpoint()


def _announce_change(guest: Identity, event: Statement, by: Identity | None) -> None:
    record_node_event(get_site_node(), "peer", event, actor=by.did if by else "", peer=guest.did)
    refresh_peer_pages()
