"""Checks a DID's access to this site with all its known tokens, including those that came with messages."""

import json
import time
from collections.abc import Iterable
from dataclasses import replace

from django.db import transaction
from django.utils import timezone

from capabilities.anchor import contexts
from capabilities.anchor.rules.context import AccessDecision, CapabilityContext
from capabilities.config.numbers import NUMBERS
from capabilities.models import Token as TokenRow
from capabilities.rules.cache import LruCache
from capabilities.rules.product import DMS
from capabilities.rules.times import ns_to_datetime
from capabilities.selectors import (
    describe_revocation,
    find_disabled_username,
    get_site_context,
    list_held_tokens,
)
from capabilities.token.rules.access_check import AccessCheckResult, check_local_access
from capabilities.token.rules.tokens import Token
from node.models import Peer, ShownToken
from node.peers.exclusions import describe_block

SENDERS_KEPT = 4096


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


class PresentedTokenRecorder:
    """Stores what each sender shows. A message with the same delegations as an earlier one costs no query."""

    def __init__(self) -> None:
        self._stored: LruCache[tuple[bytes, ...], bool] = LruCache(SENDERS_KEPT)

    def record(self, context: CapabilityContext, sender: str, decision: AccessDecision) -> None:
        """Store the delegations to `sender` on which the valid tokens of its message rest.

        A known site's are all kept, because this site may come to trust their issuers. Anybody can make up further
        senders, so these leave only the delegation that let them in.
        """
        presented = _list_foreign_delegations(decision.carried, sender, context.did)
        digests = tuple(token.digest for token in presented)
        if not presented or self._stored.get(digests):
            return
        is_known_site = Peer.objects.filter(did=sender).exists()
        deciding = _list_foreign_delegations([decision.token] if decision.token else [], sender, context.did)
        to_store = presented if is_known_site else deciding
        _store_presented_tokens(sender, to_store[: NUMBERS.shown_tokens_max])
        if is_known_site or to_store == presented:
            self._stored.put(digests, True)


def _list_foreign_delegations(tokens: Iterable[Token], subject: str, own: str) -> list[Token]:
    """Return the delegations to `subject` on which the tokens rest, without those that `own` issued: it has them."""
    chains = (token.chain for token in tokens if token.chain is not None)
    return [chain for chain in chains if chain.subject == subject and chain.issuer != own]


def _store_presented_tokens(subject: str, tokens: list[Token]) -> None:
    held = ShownToken.objects.filter(subject=subject)
    present = set(held.values_list("digest", flat=True)) if tokens else set()
    rows = [
        ShownToken(
            subject=subject,
            digest=token.digest.hex(),
            text=token.text(),
            expires_at=ns_to_datetime(token.expires_ns),
        )
        for token in tokens
        if token.digest.hex() not in present
    ]
    if rows:
        with transaction.atomic():
            ShownToken.objects.bulk_create(rows, ignore_conflicts=True)
            others = held.exclude(digest__in=[token.digest.hex() for token in tokens]).order_by("-pk")
            oldest = others.values_list("pk", flat=True)[NUMBERS.shown_tokens_max - len(tokens) :]
            held.filter(pk__in=list(oldest)).delete()


def list_presented_tokens(dids: Iterable[str]) -> dict[str, list[Token]]:
    """Return the unexpired delegations that each of the DIDs has shown."""
    tokens_by_did: dict[str, list[Token]] = {did: [] for did in dids}
    rows = ShownToken.objects.filter(subject__in=list(tokens_by_did), expires_at__gt=timezone.now()).order_by(
        "pk"
    )
    for subject, text in rows.values_list("subject", "text"):
        tokens_by_did[subject].append(Token.parse(json.loads(text)))
    return tokens_by_did
