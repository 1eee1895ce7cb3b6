"""Reads notices, and finds the people who get those about the site."""

from __future__ import annotations

from django.utils import timezone

from capabilities.models import Identity, Token
from capabilities.selectors import site_context
from capabilities.services import authorize
from capabilities.token.rules.chains import implies
from node.notice.rules.kinds import OPERATES


def operators() -> list[Identity]:
    """Return the people with an open account who look after the machines."""
    held = Token.objects.filter(revoked_at=None, expires_at__gt=timezone.now(), owner__user__is_active=True)
    # A check reads and verifies tokens, so only those are checked who can pass.
    likely = {
        did
        for did, paths in held.values_list("subject", "capabilities")
        if any(implies(one, OPERATES) for one in paths)
    }
    people = Identity.objects.filter(did__in=likely.union(site_context().roots), user__is_active=True)
    return [one for one in people if authorize(one, OPERATES).allowed]
