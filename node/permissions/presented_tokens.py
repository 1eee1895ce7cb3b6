"""The delegations of others that came with messages. The door counts them, so a check must know them, too."""

import json
from collections.abc import Iterable

from django.db import transaction
from django.utils import timezone

from capabilities.anchor.rules.context import AccessDecision, CapabilityContext
from capabilities.config.numbers import NUMBERS
from capabilities.rules.cache import LruCache
from capabilities.rules.times import ns_to_datetime
from capabilities.token.rules.tokens import Token
from node.models import Peer, ShownToken

SENDERS_KEPT = 4096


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
