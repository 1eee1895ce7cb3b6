"""Revocations: verified, stored, and listed in the order of their arrival.

Other packages register a function that gets each new revocation (`add_revocation_listener`), because this one knows
no peers.

Anybody can create keys and sign revocations of tokens that never existed. So the number of revocations from other sites
is limited: each issuer that is known here has a limit of its own, and those of unknown issuers count towards the limit
of the site that sends them.
"""

from __future__ import annotations

import logging
import time
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence

from django.db import transaction
from django.db.models import Q
from django.utils import timezone

from capabilities import selectors
from capabilities.anchor.cleanup import prune_anchors
from capabilities.config.numbers import NUMBERS
from capabilities.models import Anchor
from capabilities.models import Token as TokenRow
from capabilities.rules.times import ns_to_datetime
from capabilities.token.rules.chains import verify_token
from capabilities.token.rules.token_format import Token, TokenError, swap_issuer_and_subject

logger = logging.getLogger(__name__)
# All unknown sites share one limit, under this name in `Anchor.brought_by`.
UNKNOWN_SITES = "strangers"
# A reader gets so many earlier rows again: when it read last, some of them may not have been committed yet.
OVERLAP = 50
KEY_MAX = 255  # what `Anchor.key` holds
Listener = Callable[[Sequence[Token]], None]
_listeners: list[Listener] = []


def add_revocation_listener(listener: Listener) -> None:
    """Call `listener` with each batch of new revocations, inside the transaction that stores them."""
    if listener not in _listeners:
        _listeners.append(listener)


def publish_revocations(tokens: Sequence[Token]) -> None:
    """Pass revocations that were just stored to all registered functions."""
    for listener in _listeners:
        listener(tokens)


def accept_revocations(tokens: Iterable[Token], *, by: str = "", publish: bool = True) -> int:
    """Store the new revocations; return their number. Raises TokenError at the first invalid one.

    Only a token's issuer and holder can sign its end, so the sender (the DID `by`) matters only for the limits.
    An empty `by` means somebody who may do everything here, and for whom no limit applies.
    """
    now_ns = time.time_ns()
    revocations = list(tokens)
    for token in revocations:
        if token.action != "revoke":
            raise TokenError("bad_token", f"{token.key} is a {token.action} token, not a revocation")
        # PostgreSQL would refuse the whole batch because of such a token.
        if len(token.key) > KEY_MAX or "\\u0000" in token.text():
            raise TokenError("bad_token", f"{token.key[:KEY_MAX]!r} is too long, or contains a NUL character")
        if token.expires_ns >= now_ns:
            verify_token(token, now_ns=now_ns)
    new_by_key = {token.key: token for token in revocations if token.expires_ns >= now_ns}
    with transaction.atomic():
        existing = Anchor.objects.filter(
            context=selectors.CONTEXT, kind=Anchor.Kind.REVOKE, key__in=list(new_by_key)
        )
        for key in existing.values_list("key", flat=True):
            new_by_key.pop(key, None)
        senders = dict.fromkeys(new_by_key, "")
        if by:
            senders = _select_within_limits(list(new_by_key.values()), by)
            new_by_key = {key: new_by_key[key] for key in senders}
        Anchor.objects.bulk_create(
            [
                Anchor(
                    context=selectors.CONTEXT,
                    kind=Anchor.Kind.REVOKE,
                    key=token.key,
                    token=token.document(),
                    expires_at=ns_to_datetime(token.expires_ns),
                    brought_by=senders[token.key],
                )
                for token in new_by_key.values()
            ],
            ignore_conflicts=True,
        )
        if _mark_tokens_revoked(new_by_key):
            prune_anchors()
        if publish and new_by_key:
            publish_revocations(list(new_by_key.values()))
    return len(new_by_key)


def _select_within_limits(tokens: Sequence[Token], by: str) -> dict[str, str]:
    """Return the keys of the revocations that fit the limits, each with the value of `brought_by` for its row.

    The site's own revocations have no limit: they come back from other sites after an old backup was restored.
    """
    own = selectors.get_site_identity().did
    senders = {token.key: "" for token in tokens if token.issuer == own}
    foreign = [token for token in tokens if token.issuer != own]
    known_dids = _filter_known_dids({by, *(token.issuer for token in foreign)})
    sender = by if by in known_dids else UNKNOWN_SITES
    by_issuer: dict[str, list[str]] = defaultdict(list)
    for token in foreign:
        by_issuer[token.issuer if token.issuer in known_dids else ""].append(token.key)
    rows = Anchor.objects.filter(context=selectors.CONTEXT, kind=Anchor.Kind.REVOKE)
    for issuer, keys in by_issuer.items():
        held = rows.filter(key__startswith=f"{issuer}#") if issuer else rows.filter(brought_by=sender)
        limit = NUMBERS.revocations_of_issuer_max if issuer else NUMBERS.revocations_of_others_max
        remaining = max(0, limit - held.count())
        senders |= dict.fromkeys(keys[:remaining], "" if issuer else sender)
        if len(keys) > remaining:
            whose = f"by {issuer}" if issuer else f"by unknown issuers, sent by {by},"
            logger.warning(
                "%d revocations %s are not kept: the limit is %d", len(keys) - remaining, whose, limit
            )
    return senders


def _filter_known_dids(dids: set[str]) -> set[str]:
    """Return those of `dids` that this site trusts, or that received or issued a token here."""
    context = selectors.get_site_context()
    trusted = {*context.roots, *(token.subject for token in context.anchors.require)}
    rows = TokenRow.objects.filter(Q(subject__in=dids) | Q(issuer__in=dids))
    return dids & trusted.union(*rows.values_list("issuer", "subject").distinct())


def _mark_tokens_revoked(revocations: Mapping[str, Token]) -> int:
    """Mark the tokens issued here as revoked that their issuers revoked or their holders gave up; return how many."""
    signers = {token.issuer for token in revocations.values()}
    keys = {*revocations, *map(swap_issuer_and_subject, revocations)}
    rows = TokenRow.objects.filter(Q(issuer__in=signers) | Q(subject__in=signers), revoked_at=None)
    token_ids = [
        pk for pk, *parts in rows.values_list("pk", "issuer", "subject", "nonce") if "#".join(parts) in keys
    ]
    return TokenRow.objects.filter(pk__in=token_ids, revoked_at=None).update(revoked_at=timezone.now())


def list_revocations_since(
    cursor: int, limit: int = NUMBERS.revocations_at_once
) -> tuple[list[Token], int, bool]:
    """Return the revocations after `cursor`, oldest first, with the next cursor and whether there are more."""
    rows = Anchor.objects.filter(context=selectors.CONTEXT, kind=Anchor.Kind.REVOKE, token__isnull=False)
    first = max(0, cursor - OVERLAP)
    page = list(rows.filter(pk__gt=first).order_by("pk").values_list("pk", "token")[: limit + OVERLAP + 1])
    has_more = len(page) > limit + OVERLAP
    page = page[: limit + OVERLAP]
    return [Token.parse(document) for _, document in page], (page[-1][0] if page else cursor), has_more
