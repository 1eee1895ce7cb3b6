"""Renews grants, and finds those that end soon."""

from __future__ import annotations

import time
from datetime import datetime, timedelta
from typing import Any, Final

from django.db import transaction
from django.db.models import Exists, OuterRef
from django.utils import timezone

from capabilities import services
from capabilities.anchor.contexts import anchors_add, context_get, key_at_hand
from capabilities.anchor.rules.context import CapabilityContext
from capabilities.key.rules.keys import Signer
from capabilities.models import Anchor, Identity, Token
from capabilities.people.models import RoleHolding
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from capabilities.selectors import site_identity
from capabilities.token.rules.tokens import Token as Signed
from capabilities.token.rules.tokens import allow_delegation

WARN_BEFORE: Final = timedelta(days=14)
WARN_DIVISOR: Final = 4  # of a short grant, only the last quarter


def ends_soon(created_at: datetime, expires_at: datetime, now: datetime) -> bool:
    """Say whether a valid grant ends within 14 days, and is in the last quarter of its lifetime."""
    return now < expires_at <= now + min(WARN_BEFORE, (expires_at - created_at) / WARN_DIVISOR)


def reissue(row: Token, key: Signer) -> Signed:
    """Return a new token like `row` with the same lifetime, signed by the `key` of its context.

    A delegation rests on the provide anchor that lasts longest. Raises Refusal if none outlasts `row`.
    """
    context, old = context_get(row.context), Signed.parse(row.document)
    expires_ns = time.time_ns() + int((row.expires_at - row.created_at).total_seconds() * 1e9)
    asked: dict[str, Any] = {
        "subject": old.subject,
        "capabilities": old.capabilities,
        "audience": old.audience,
        "topics": old.topics,
        "depth": old.depth,
    }
    if old.chain is None:
        return context.grant(key, expires_ns=expires_ns, **asked)
    ends = {parent.key: min(link.expires_ns for link in parent.links()) for parent in context.anchors.provide}
    for parent in sorted(context.anchors.provide, key=lambda parent: -ends[parent.key]):
        until_ns = min(expires_ns, ends[parent.key])
        if until_ns > old.expires_ns and allow_delegation(
            parent,
            issuer=context.did,
            audience=old.audience,
            topics=old.topics,
            expires_ns=until_ns,
            capabilities=old.capabilities,
        ):
            alone = CapabilityContext(context.did, provide=(parent,))
            return alone.delegate(key, expires_ns=until_ns, **asked)[0]
    raise Refusal(
        "not_renewable",
        f"the token {row.pk} rests on tokens that were given to {row.context}, and none of these lasts longer",
        status=409,
        hint="ask their issuer to renew them, and then anchor the new ones: "
        f"{DMS} cap anchor -c {row.context} --provide TOKENS",
    )


def ending(now: datetime) -> list[Token]:
    """Return the grants that end soon and that no later grant replaces.

    Tokens of roles are left out, because the site renews them itself. So are invoke tokens: the site issues them for a
    single link or ensemble, while people grant delegate tokens.
    """
    later = Token.objects.filter(
        issuer=OuterRef("issuer"),
        subject=OuterRef("subject"),
        capabilities=OuterRef("capabilities"),
        topics=OuterRef("topics"),
        context=OuterRef("context"),
        audience=OuterRef("audience"),
        revoked_at=None,
        expires_at__gt=OuterRef("expires_at"),
    )
    held = RoleHolding.objects.filter(token=OuterRef("pk"))
    rows = Token.objects.filter(
        action="delegate",
        revoked_at=None,
        former_of=None,
        expires_at__gt=now,
        expires_at__lte=now + WARN_BEFORE,
    )
    rows = rows.exclude(Exists(held)).exclude(Exists(later)).select_related("owner").order_by("expires_at")
    return [row for row in rows if ends_soon(row.created_at, row.expires_at, now)]


def renew(row: Token, by: Identity | None = None, key: Signer | None = None) -> Signed:
    """Issue a new token like `row` with the same lifetime. The earlier one stays valid until it expires.

    If `row` is an anchor (such as the membership of another site), anchor the new token too, so that tokens that rest
    on it stay valid. `by` is the person who asks, or None on the machine itself. Only the issuer can renew a token:
    `key` is the key of the context that issued it, if somebody has to unlock it.

    Raises Refusal for revoked tokens, for tokens of a role, which are renewed with it, and for invoke tokens, which are
    for one link.
    """
    if row.revoked_at is not None:
        raise Refusal(
            "token_revoked",
            f"the token {row.pk} is revoked and cannot be renewed",
            status=409,
            hint=f"grant a new one: {DMS} cap grant",
        )
    if row.former_of_id is not None or RoleHolding.objects.filter(token=row).exists():
        raise Refusal(
            "not_renewable",
            f"the token {row.pk} belongs to a role, and is renewed together with it",
            status=409,
            hint=f"to change the role: {DMS} user role NAME ROLE",
        )
    if row.action != "delegate":
        raise Refusal(
            "not_renewable",
            f"the token {row.pk} is not a grant: the site issued it for a single link or deployment",
            status=409,
            hint=f"create another link, or grant the capabilities: {DMS} cap grant",
        )
    lifetime = row.expires_at - row.created_at
    signed = Signed.parse(row.document)
    again = {"topics": row.topics, "depth": signed.depth}
    node = site_identity()
    # Sign outside the transaction: a hardware wallet waits until somebody confirms.
    if row.context:
        fresh = reissue(row, key or key_at_hand(row.context, f"{DMS} cap renew {row.pk}"))
    with transaction.atomic():
        if row.context:
            services.token_keep(fresh, row.context)
        elif row.issuer == node.did:
            fresh = services.grant(node, row.subject, row.capabilities, lifetime, **again)
        else:
            issuer = by or Identity.objects.get(did=row.issuer)
            fresh = services.delegate(issuer, row.subject, row.capabilities, lifetime, **again)
        anchored = Anchor.objects.filter(kind__in=(Anchor.Kind.REQUIRE, Anchor.Kind.PROVIDE), key=signed.key)
        for anchor in list(anchored.select_related("given_by")):
            if anchor.kind == Anchor.Kind.REQUIRE:
                anchors_add(anchor.context, require=(fresh,), by=anchor.given_by)
            else:
                anchors_add(anchor.context, provide=(fresh,))
    return fresh


def warn(now: datetime | None = None) -> list[Token]:
    """Return the grants that end soon and for which nobody was warned yet. Each is returned only once."""
    found = []
    for row in ending(now or timezone.now()):
        # A conditional UPDATE, so that only one of two simultaneous sweeps warns.
        if Token.objects.filter(pk=row.pk, warned_at=None).update(warned_at=timezone.now()):
            found.append(row)
    return found
