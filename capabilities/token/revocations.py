"""Verifies and stores revocations, and lists them in order of arrival.

This package does not know about peers. Packages that forward revocations subscribe with `add_revocation_listener`.

Anybody can create keys and sign revocations of tokens that never existed, so the number accepted from other sites
is limited. Each known issuer has its own limit; revocations by unknown issuers count towards the sending site's
limit.
"""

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
# Each page repeats this many ids before the cursor, because they may have been uncommitted during the last read.
CURSOR_OVERLAP = 50
KEY_MAX = 255  # the max_length of `Anchor.key`
Listener = Callable[[Sequence[Token]], None]
_listeners: list[Listener] = []


def add_revocation_listener(listener: Listener) -> None:
    """Call `listener` with each batch of new revocations, inside the transaction that stores them."""
    if listener not in _listeners:
        _listeners.append(listener)


def publish_revocations(tokens: Sequence[Token]) -> None:
    """Pass newly stored revocations to all listeners."""
    for listener in _listeners:
        listener(tokens)


def accept_revocations(tokens: Iterable[Token], *, by: str = "", publish: bool = True) -> int:
    """Store the revocations that are new, and return their number. Raises TokenError at the first invalid one.

    Only a token's issuer or holder can sign its revocation, so the sender's DID (`by`) matters only for the limits.
    An empty `by` stands for a fully privileged caller, to whom no limit applies.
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
            ignore_conflicts=True,  # another process may store the same revocation concurrently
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
    site_did = selectors.get_site_identity().did
    senders = {token.key: "" for token in tokens if token.issuer == site_did}
    foreign = [token for token in tokens if token.issuer != site_did]
    known_dids = _filter_known_dids({by, *(token.issuer for token in foreign)})
    sender = by if by in known_dids else UNKNOWN_SITES
    by_issuer: dict[str, list[str]] = defaultdict(list)
    for token in foreign:
        by_issuer[token.issuer if token.issuer in known_dids else ""].append(token.key)
    rows = Anchor.objects.filter(context=selectors.CONTEXT, kind=Anchor.Kind.REVOKE)
    for issuer, keys in by_issuer.items():
        if issuer:
            stored = rows.filter(key__startswith=f"{issuer}#")
            limit = NUMBERS.revocations_of_issuer_max
            brought_by = ""
            origin = f"by {issuer}"
        else:  # unknown issuers count towards the sender's limit
            stored = rows.filter(brought_by=sender)
            limit = NUMBERS.revocations_of_others_max
            brought_by = sender
            origin = f"by unknown issuers, sent by {by},"
        remaining = max(0, limit - stored.count())
        senders |= dict.fromkeys(keys[:remaining], brought_by)
        if len(keys) > remaining:
            logger.warning(
                "%d revocations %s are not kept: the limit is %d", len(keys) - remaining, origin, limit
            )
    return senders


def _filter_known_dids(dids: set[str]) -> set[str]:
    """Return those of `dids` that this site trusts, or that received or issued a token here."""
    context = selectors.get_site_context()
    trusted = {*context.roots, *(token.subject for token in context.anchors.require)}
    rows = TokenRow.objects.filter(Q(subject__in=dids) | Q(issuer__in=dids))
    return dids & trusted.union(*rows.values_list("issuer", "subject").distinct())


def _mark_tokens_revoked(revocations: Mapping[str, Token]) -> int:
    """Set `revoked_at` on the locally issued tokens that were revoked or waived, and return their number."""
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
    after_id = max(0, cursor - CURSOR_OVERLAP)
    page_size = limit + CURSOR_OVERLAP
    # One extra row shows whether there is another page.
    page = list(rows.filter(pk__gt=after_id).order_by("pk").values_list("pk", "token")[: page_size + 1])
    has_more = len(page) > page_size
    page = page[:page_size]
    next_cursor = page[-1][0] if page else cursor
    return [Token.parse(document) for _, document in page], next_cursor, has_more
