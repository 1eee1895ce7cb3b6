"""Asks the door of this site about a DID, with all tokens that the DID is known to have."""

import time
from collections.abc import Iterable
from dataclasses import replace

from django.utils import timezone

from capabilities.anchor import contexts
from capabilities.models import Token as TokenRow
from capabilities.rules.product import DMS
from capabilities.selectors import (
    describe_revocation,
    find_disabled_username,
    get_site_context,
    list_held_tokens,
)
from capabilities.token.rules.access_check import AccessCheckResult, check_local_access
from capabilities.token.rules.tokens import Token
from node.peers.exclusions import describe_block
from node.permissions.presented_tokens import list_presented_tokens


def list_known_delegations(did: str) -> tuple[Token, ...]:
    """Return the delegations that a DID can send with its messages, as far as this site knows.

    These are those of its context if that is kept here, those that it has shown, and those that a key of this site
    issued for it to take along.
    """
    context = contexts.find_context_by_did(did)
    rows = TokenRow.objects.filter(subject=did, revoked_at=None, expires_at__gt=timezone.now())
    issued = map(Token.parse, rows.exclude(context="").values_list("document", flat=True))
    return (*(context.anchors.provide if context else ()), *list_presented_tokens([did])[did], *issued)


def find_access_block(who: str) -> AccessCheckResult | None:
    """Return the answer for a DID that is refused whatever tokens it has: a blocked site or a disabled account."""
    if explanation := describe_block(who):
        unblock = f"here: {DMS} machines peers unblock {who}"
        return AccessCheckResult(
            False, explanation, missing="the removal of the block here", commands=(unblock,)
        )
    if name := find_disabled_username(who):
        enable = f"here: {DMS} people enable {name}"
        return AccessCheckResult(
            False, f"the account {name} is disabled", missing="an enabled account", commands=(enable,)
        )
    return None


def evaluate_site_access(who: str, can: str, sent: Iterable[Token]) -> AccessCheckResult:
    """Say whether this site lets `who` invoke `can` with what it holds here and the delegations `sent`."""
    verdict = find_access_block(who) or check_local_access(
        get_site_context(), who, can, list_held_tokens(who), time.time_ns(), sent=sent
    )
    if not verdict.allowed and (explanation := describe_revocation(who, can)):
        return replace(verdict, why=f"{verdict.why}; {explanation}")
    return verdict
