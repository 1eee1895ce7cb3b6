"""Keeps the tokens of guest accounts in step with the capabilities that this release gives to guests."""

from typing import Final

from django.db import transaction
from django.utils import timezone

from capabilities.models import Identity, Token
from capabilities.selectors import get_site_identity
from capabilities.services import grant_capabilities, revoke_issued_tokens
from dmsweb.accounts.live import announce_identity_change
from node.guests.rules import FETCH_CAPABILITIES, WORK_CAPABILITIES

# Each of a guest's two tokens, by a path that it has in every release.
_CAPABILITIES_BY_MARKER: Final = {
    "/dms/node/deployment/list": FETCH_CAPABILITIES,
    "/dms/node/deployment/new": WORK_CAPABILITIES,
}


@transaction.atomic
def reconcile_guest_rights() -> int:
    """Replace the valid tokens that another release gave to guests, and return their number. Each keeps its expiry."""
    now, replaced = timezone.now(), 0
    tokens = Token.objects.filter(owner__kind=Identity.Kind.GUEST, revoked_at=None, expires_at__gt=now)
    for token in tokens.select_for_update(of=("self",), no_key=True).select_related("owner"):
        markers = _CAPABILITIES_BY_MARKER.keys() & token.capabilities
        if len(markers) != 1 or token.issuer != (site := get_site_identity()).did:
            continue
        capabilities = _CAPABILITIES_BY_MARKER[markers.pop()]
        if set(token.capabilities) != set(capabilities):
            grant_capabilities(site, token.subject, capabilities, token.expires_at - timezone.now())
            revoke_issued_tokens([token])
            announce_identity_change(token.owner)
            replaced += 1
    return replaced
