"""Creates guest accounts. They have no role: their rights are tokens that follow their agreement."""

from datetime import datetime, timedelta

from django.db import transaction
from django.utils import timezone

from capabilities.models import Identity
from capabilities.selectors import get_site_identity
from capabilities.services import authorize, ensure_user_identity, grant_capabilities
from dmsweb.accounts.services import build_unsaved_user
from node.guests.rules import FETCH_CAPABILITIES, WORK_CAPABILITIES
from node.models import GuestAgreement

# The lender ends this right by removing the account.
FETCH_LIFETIME = timedelta(days=20 * 365)


@transaction.atomic
def create_guest_account(name: str, expires_at: datetime) -> Identity:
    """Create an account without a password that may run work here as a guest. Raise Refusal if the name is taken."""
    user = build_unsaved_user(name)
    user.save()
    identity = ensure_user_identity(user)
    identity.kind = Identity.Kind.GUEST
    identity.save(update_fields=["kind"])
    GuestAgreement.objects.create(identity=identity, expires_at=expires_at)
    site = get_site_identity()
    grant_capabilities(site, identity.did, FETCH_CAPABILITIES, FETCH_LIFETIME)
    grant_capabilities(site, identity.did, WORK_CAPABILITIES, expires_at - timezone.now())
    return identity


@transaction.atomic
def renew_guest_agreement(identity: Identity, expires_at: datetime) -> None:
    """Let a guest run work until `expires_at`. A right that the guest still has is never shortened."""
    agreement, now = GuestAgreement.objects.select_for_update().get(identity=identity), timezone.now()
    can_run = authorize(identity, "/dms/node/deployment/new").allowed  # the token may have been revoked
    if can_run and agreement.is_in_force(now) and agreement.expires_at >= expires_at:
        return
    agreement.expires_at, agreement.ended_at = expires_at, None
    agreement.save(update_fields=["expires_at", "ended_at"])
    grant_capabilities(get_site_identity(), identity.did, WORK_CAPABILITIES, expires_at - now)
