"""Reads the capability context of this site, the tokens of a DID, and the rows that an identity may see."""

import threading
from dataclasses import dataclass
from typing import Any

from django.db import connection
from django.db.models import Q, QuerySet
from django.utils import timezone

from capabilities.anchor.rules.anchors import Agreements, Anchors, AnchorScope
from capabilities.anchor.rules.context import CapabilityContext
from capabilities.models import Anchor, AuditEntry, Identity, Token
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from capabilities.token.rules import tokens
from capabilities.token.rules.token_format import split_token_key

CONTEXT = "dms"
# Anchors are added and deleted, but never changed. These figures show whether any process did so since the last read.
# An index alone answers each sub-query.
STAMP = (
    "SELECT (SELECT did FROM capabilities_identity WHERE kind = 'node' ORDER BY id LIMIT 1), "
    "(SELECT COUNT(*) FROM capabilities_anchor), "
    "(SELECT SUM(id) FROM capabilities_anchor), "
    "(SELECT MAX(created_at) FROM capabilities_anchor)"
)
PARSED_TOKENS_MAX = 4096
SITE_KINDS = (Anchor.Kind.ENDED, Anchor.Kind.REMOVED, Anchor.Kind.ADMITTED)


@dataclass(frozen=True, slots=True)
class _CachedContext:
    stamp: tuple[Any, ...]
    context: CapabilityContext


_lock = threading.Lock()
_cached: dict[str, _CachedContext] = {}
_parsed: dict[int, tokens.Token] = {}


def get_site_identity() -> Identity:
    """Return the identity of the site's first node. Raises Refusal before the site's first start."""
    identity = Identity.objects.filter(kind=Identity.Kind.NODE).order_by("pk").first()
    if identity is None:
        raise Refusal(
            "node_not_initialized",
            "host node hasn't yet been initialized",
            status=503,
            hint=f"start the site once with `{DMS} up`",
        )
    return identity


def get_site_context() -> CapabilityContext:
    """Return the site's capability context. It is cached until any process adds or deletes an anchor."""
    with connection.cursor() as cursor:
        cursor.execute(STAMP)
        row = cursor.fetchone()
    stamp = tuple(row)
    with _lock:
        cached = _cached.get(CONTEXT)
    if cached is not None and cached.stamp == stamp:
        return cached.context
    did = get_site_identity().did
    context = _load_site_context(did)
    with _lock:
        _cached[CONTEXT] = _CachedContext(stamp, context)
    return context


def clear_context_cache() -> None:
    """Clear the caches, because another database is in use."""
    with _lock:
        _cached.clear()
        _parsed.clear()


def list_held_tokens(did: str) -> tuple[tokens.Token, ...]:
    """Return the valid tokens that this site issued to `did`, without those for use on other sites."""
    held = []
    rows = Token.objects.filter(subject=did, context="", revoked_at=None, expires_at__gt=timezone.now())
    for pk, document in rows.values_list("pk", "document"):
        token = _parsed.get(pk)
        if token is None or token.subject != did:
            token = tokens.Token.parse(document)
            if len(_parsed) >= PARSED_TOKENS_MAX:
                _parsed.clear()
            _parsed[pk] = token
        held.append(token)
    return tuple(held)


def select_token_by_key(key: str) -> QuerySet[Token]:
    """Return a query for the token with this key (`issuer#subject#nonce`), if it was issued here."""
    issuer, subject, nonce = split_token_key(key)
    return Token.objects.filter(issuer=issuer, subject=subject, nonce=nonce)


def describe_revocation(did: str, capability: str) -> str:
    """Return a sentence that says when the token of `did` for `capability` was revoked; empty if none was."""
    rows = Token.objects.filter(subject=did, context="", revoked_at__isnull=False).order_by("-revoked_at")
    for paths, at in rows.values_list("capabilities", "revoked_at")[:20]:
        if at is not None and any(tokens.implies(path, capability) for path in paths):
            return f"the token that allowed it was revoked on {at:%Y-%m-%d %H:%M:%S} UTC"
    return ""


def find_disabled_username(did: str) -> str:
    """Return the name of the account that has this DID, if that account is disabled; else an empty text."""
    rows = Identity.objects.filter(did=did, user__is_active=False)
    return rows.values_list("user__username", flat=True).first() or ""


def list_visible_tokens(identity: Identity, root: bool) -> QuerySet[Token]:
    """Return the tokens that `identity` may see: all for a root, else those that it received or issued."""
    rows = Token.objects.select_related("owner")
    return rows if root else rows.filter(Q(owner=identity) | Q(issuer=identity.did))


def list_visible_audit_entries(identity: Identity, root: bool) -> QuerySet[AuditEntry]:
    """Return the audit entries that `identity` may see: all for a root, else those of its own invocations."""
    rows = AuditEntry.objects.all()
    return rows if root else rows.filter(actor=identity.did)


def list_scoped_anchor_keys(context_name: str, *scopes: AnchorScope) -> set[str]:
    """Return the keys of a context's anchors that have one of the scopes."""
    return set(Anchor.objects.filter(context=context_name, scope__in=scopes).values_list("key", flat=True))


def parse_anchor_rows(rows: QuerySet[Anchor]) -> Anchors:
    """Return the anchors that the rows hold."""
    lists: dict[str, list[tokens.Token]] = {Anchor.Kind.REQUIRE: [], Anchor.Kind.PROVIDE: []}
    roots: set[str] = set()
    revoked: dict[str, str | tokens.Token] = {}
    rows = rows.exclude(kind__in=SITE_KINDS)
    for kind, key, document in rows.order_by("pk").values_list("kind", "key", "token"):
        if kind == Anchor.Kind.ROOT:
            roots.add(key)
        elif kind == Anchor.Kind.REVOKE:
            revoked[key] = tokens.Token.parse(document) if document else key
        else:
            lists[kind].append(tokens.Token.parse(document))
    require, provide = (tuple(lists[kind]) for kind in (Anchor.Kind.REQUIRE, Anchor.Kind.PROVIDE))
    return Anchors(frozenset(roots), require, provide, revoked)


def _load_site_context(did: str) -> CapabilityContext:
    rows = Anchor.objects.filter(context=CONTEXT)
    # For revocations, the keys are enough; reading the tokens would take much longer.
    keys: dict[str, set[str]] = {kind: set() for kind in (Anchor.Kind.REVOKE, *SITE_KINDS)}
    for kind, key in rows.filter(kind__in=list(keys)).values_list("kind", "key"):
        keys[kind].add(key)
    revoked, ended = keys[Anchor.Kind.REVOKE], frozenset(keys[Anchor.Kind.ENDED])
    held = parse_anchor_rows(rows.exclude(kind=Anchor.Kind.REVOKE)).without_revoked(revoked)
    agreements = Agreements(
        scopes={key: AnchorScope(scope) for key, scope in rows.exclude(scope="").values_list("key", "scope")},
        admitted=frozenset(key.partition("#")[::2] for key in keys[Anchor.Kind.ADMITTED]),
        removed=frozenset(keys[Anchor.Kind.REMOVED]),
    )
    return CapabilityContext(
        did, held.roots, held.require, held.provide, revoked, ended=ended, agreements=agreements
    )
