"""Asks the door of this site about a DID, with all tokens that the DID is known to have."""

from __future__ import annotations

import time
from collections.abc import Iterable
from dataclasses import replace

from django.utils import timezone

from capabilities.anchor import contexts
from capabilities.models import Token as TokenRow
from capabilities.rules.product import DMS
from capabilities.selectors import disabled_account, revoked_words, site_context, tokens_of
from capabilities.token.rules.access_check import Answer, on_this_node
from capabilities.token.rules.tokens import Token
from node.cap.shown import shown_by
from node.peers.exclusions import blocked_words


def sent_by(did: str) -> tuple[Token, ...]:
    """Return the delegations that a DID can send with its messages, as far as this site knows.

    These are those of its context if that is kept here, those that it has shown, and those that a key of this site
    issued for it to take along.
    """
    context = contexts.context_of(did)
    rows = TokenRow.objects.filter(subject=did, revoked_at=None, expires_at__gt=timezone.now())
    taken = map(Token.parse, rows.exclude(context="").values_list("document", flat=True))
    return (*(context.anchors.provide if context else ()), *shown_by([did])[did], *taken)


def barred(who: str) -> Answer | None:
    """Return the answer for a DID that is refused whatever tokens it has: a blocked site or a disabled account."""
    if words := blocked_words(who):
        unblock = f"here: {DMS} peers unblock {who}"
        return Answer(False, words, missing="the removal of the block here", commands=(unblock,))
    if name := disabled_account(who):
        enable = f"here: {DMS} user enable {name}"
        return Answer(
            False, f"the account {name} is disabled", missing="an enabled account", commands=(enable,)
        )
    return None


def decided(who: str, can: str, sent: Iterable[Token]) -> Answer:
    """Say whether this site lets `who` invoke `can` with what it holds here and the delegations `sent`."""
    answer = barred(who) or on_this_node(site_context(), who, can, tokens_of(who), time.time_ns(), sent=sent)
    if not answer.allowed and (words := revoked_words(who, can)):
        return replace(answer, why=f"{answer.why}; {words}")
    return answer
