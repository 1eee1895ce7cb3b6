"""Renews grants, and finds those that expire soon."""

import time
from datetime import datetime, timedelta
from typing import Any, Final

from django.db import transaction
from django.db.models import Exists, OuterRef
from django.utils import timezone

from capabilities import services
from capabilities.anchor.contexts import add_anchors, load_context, require_unattended_signer
from capabilities.anchor.rules.anchors import AnchorScope
from capabilities.anchor.rules.context import CapabilityContext
from capabilities.key.rules.keys import Signer
from capabilities.models import Anchor, Identity, Token
from capabilities.people.models import RoleHolding
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from capabilities.selectors import get_site_identity
from capabilities.token.rules.chains import is_root_issuer
from capabilities.token.rules.tokens import Token as SignedToken
from capabilities.token.rules.tokens import allows_delegation

WARN_BEFORE: Final = timedelta(days=14)
WARN_DIVISOR: Final = 4  # for a short grant, warn only in the last quarter of its lifetime


def is_expiring_soon(created_at: datetime, expires_at: datetime, now: datetime) -> bool:
    """Return whether a valid grant expires within 14 days, and is in the last quarter of its lifetime."""
    lifetime = expires_at - created_at
    warning_period = min(WARN_BEFORE, lifetime / WARN_DIVISOR)
    return now < expires_at <= now + warning_period


def reissue_token(row: Token, key: Signer) -> SignedToken:
    """Return a new token like `row` with the same lifetime, signed by the `key` of its context.

    A delegation is chained to the provide anchor that lasts longest. Raises Refusal if none outlasts `row`.
    """
    context = load_context(row.context)
    old = SignedToken.parse(row.document)
    expires_ns = time.time_ns() + int((row.expires_at - row.created_at).total_seconds() * 1e9)
    claims: dict[str, Any] = {
        "subject": old.subject,
        "capabilities": old.capabilities,
        "audience": old.audience,
        "topics": old.topics,
        "depth": old.depth,
    }
    if old.chain is None:
        return context.grant(key, expires_ns=expires_ns, **claims)
    # A parent with another origin would let the holder into other sites than before.
    *_, origin = old.iter_chain()
    parents = [parent for parent in context.anchors.provide if is_root_issuer(parent, origin.issuer)]
    expiry_by_key = {parent.key: min(link.expires_ns for link in parent.iter_chain()) for parent in parents}
    for parent in sorted(parents, key=lambda parent: -expiry_by_key[parent.key]):
        until_ns = min(expires_ns, expiry_by_key[parent.key])
        if until_ns > old.expires_ns and allows_delegation(
            parent,
            issuer=context.did,
            audience=old.audience,
            topics=old.topics,
            expires_ns=until_ns,
            capabilities=old.capabilities,
        ):
            parent_context = CapabilityContext(context.did, provide=(parent,))
            return parent_context.delegate(key, expires_ns=until_ns, **claims)[0]
    raise Refusal(
        "not_renewable",
        f"the token {row.pk} rests on tokens that were given to {row.context}, and none of these lasts longer",
        status=409,
        hint="ask their issuer to renew them, and then anchor the new ones: "
        f"{DMS} people cap anchor -c {row.context} --provide TOKENS",
    )


def list_expiring_grants(now: datetime) -> list[Token]:
    """Return the grants that expire soon and that no later grant replaces.

    Tokens of roles are left out, because the site renews them itself. So are invoke tokens: the site issues them for a
    single link or ensemble, while people grant delegate tokens.
    """
    replacements = Token.objects.filter(
        issuer=OuterRef("issuer"),
        subject=OuterRef("subject"),
        capabilities=OuterRef("capabilities"),
        topics=OuterRef("topics"),
        context=OuterRef("context"),
        audience=OuterRef("audience"),
        revoked_at=None,
        expires_at__gt=OuterRef("expires_at"),
    )
    role_holdings = RoleHolding.objects.filter(token=OuterRef("pk"))
    rows = Token.objects.filter(
        action="delegate",
        revoked_at=None,
        former_holding=None,
        expires_at__gt=now,
        expires_at__lte=now + WARN_BEFORE,
    )
    rows = (
        rows.exclude(Exists(role_holdings))
        .exclude(Exists(replacements))
        .select_related("owner")
        .order_by("expires_at")
    )
    return [row for row in rows if is_expiring_soon(row.created_at, row.expires_at, now)]


def renew_grant(row: Token, by: Identity | None = None, key: Signer | None = None) -> SignedToken:
    """Issue a new token with the same claims and lifetime as `row`. The old one stays valid until it expires.

    If `row` is an anchor (such as the membership of another site), the new token is anchored too, so that tokens
    that depend on it stay valid. `by` is the requesting user, or None for a local command. Only the issuer can
    renew a token; pass the issuing context's `key` if it has to be unlocked.

    Raises Refusal for revoked tokens, for role tokens, which are renewed with the role, and for invoke tokens,
    which serve a single link.
    """
    if row.revoked_at is not None:
        raise Refusal(
            "token_revoked",
            f"the token {row.pk} is revoked and cannot be renewed",
            status=409,
            hint=f"grant a new one: {DMS} people cap grant",
        )
    if row.former_holding_id is not None or RoleHolding.objects.filter(token=row).exists():
        raise Refusal(
            "not_renewable",
            f"the token {row.pk} belongs to a role, and is renewed together with it",
            status=409,
            hint=f"to change the role: {DMS} people role NAME ROLE",
        )
    if row.action != "delegate":
        raise Refusal(
            "not_renewable",
            f"the token {row.pk} is not a grant: the site issued it for a single link or deployment",
            status=409,
            hint=f"create another link, or grant the capabilities: {DMS} people cap grant",
        )
    lifetime = row.expires_at - row.created_at
    signed = SignedToken.parse(row.document)
    options = {"topics": row.topics, "depth": signed.depth}
    node = get_site_identity()
    # Sign outside the transaction: a hardware wallet waits until somebody confirms.
    if row.context:
        renewed = reissue_token(
            row, key or require_unattended_signer(row.context, f"{DMS} people cap renew {row.pk}")
        )
    with transaction.atomic():
        if row.context:
            services.store_issued_token(renewed, row.context)
        elif row.issuer == node.did:
            renewed = services.grant_capabilities(node, row.subject, row.capabilities, lifetime, **options)
        else:
            issuer = by or Identity.objects.get(did=row.issuer)
            renewed = services.delegate_capabilities(
                issuer, row.subject, row.capabilities, lifetime, **options
            )
        anchored = Anchor.objects.filter(kind__in=(Anchor.Kind.REQUIRE, Anchor.Kind.PROVIDE), key=signed.key)
        for anchor in list(anchored.select_related("given_by")):
            if anchor.kind == Anchor.Kind.REQUIRE:
                add_anchors(
                    anchor.context, require=(renewed,), by=anchor.given_by, scope=AnchorScope(anchor.scope)
                )
            else:
                add_anchors(anchor.context, provide=(renewed,))
    return renewed


def claim_expiry_warnings(now: datetime | None = None) -> list[Token]:
    """Return the grants that expire soon and for which nobody was warned yet. Each is returned only once."""
    claimed = []
    for row in list_expiring_grants(now or timezone.now()):
        # A conditional UPDATE, so that only one of two simultaneous sweeps warns.
        if Token.objects.filter(pk=row.pk, warned_at=None).update(warned_at=timezone.now()):
            claimed.append(row)
    return claimed
