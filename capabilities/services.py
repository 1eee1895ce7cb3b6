"""Writes identities, tokens, revocations and root anchors, and decides what an identity may do (`authorize`)."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable
from datetime import timedelta
from typing import TYPE_CHECKING, Any

from django.db import transaction
from django.utils import timezone

from capabilities import selectors
from capabilities.anchor.cleanup import anchors_prune
from capabilities.anchor.contexts import anchors_add, key_at_hand
from capabilities.anchor.rules.context import CapabilityContext, Decision, permits
from capabilities.key import custody
from capabilities.key.rules.did import did_of
from capabilities.key.rules.keys import PrivateKey, Signer
from capabilities.models import Anchor, AuditEntry, Identity, Token
from capabilities.people.rules import SEES_ALL
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from capabilities.rules.times import NS, moment_of
from capabilities.token.revocations import revocation_publish
from capabilities.token.rules import tokens
from capabilities.token.rules.api_scope import Scope
from capabilities.token.rules.token_format import key_parts

if TYPE_CHECKING:
    from django.contrib.auth.models import AbstractUser


def identity_for_user(user: AbstractUser) -> Identity:
    """Return the user's identity. The first call creates it with a new key."""
    existing = Identity.objects.filter(user_id=user.pk).first()
    if existing is not None:
        return existing
    key = PrivateKey.generate()
    identity, _ = Identity.objects.get_or_create(
        user_id=user.pk,
        defaults={
            "did": did_of(key.public),
            "kind": Identity.Kind.USER,
            "name": user.get_username(),
            "sealed_key": custody.seal_secret(key.marshal()),
        },
    )
    return identity


def end_of(did: str) -> str:
    """Return the end of a DID, which stands for a missing name."""
    return did[-12:]


def identity_for_peer(did: str, called: Callable[[str], str] = end_of) -> Identity:
    """Return the identity of `did`. If it is new here, create it as a peer's, with the name that `called` returns."""
    existing = Identity.objects.filter(did=did).first()
    if existing is not None:
        return existing
    identity, _ = Identity.objects.get_or_create(
        did=did, defaults={"kind": Identity.Kind.PEER, "name": called(did)}
    )
    return identity


def key_of_identity(identity: Identity) -> Signer:
    """Return the signer of an identity of this site. Raises Refusal for a peer's identity."""
    if identity.sealed_key:
        return PrivateKey.unmarshal(custody.unseal_secret(bytes(identity.sealed_key)))
    key = custody.node_signer() if identity.kind == Identity.Kind.NODE else None
    if key is None or did_of(key.public) != identity.did:
        raise Refusal(
            "key_not_here",
            f"this site does not hold the private key of {identity.did}",
            status=409,
            hint="sign it where that key is",
        )
    return key


def grant(
    node_identity: Identity,
    subject: str,
    capabilities: Iterable[str],
    lifetime: timedelta,
    *,
    topics: Iterable[str] = (),
    action: str = "delegate",
    depth: int = 0,
) -> tokens.Token:
    """Issue a token from `node_identity` to the DID `subject` and store it."""
    expires_ns = time.time_ns() + int(lifetime.total_seconds() * NS)
    token = tokens.issue(
        key_of_identity(node_identity),
        action=action,
        subject=subject,
        capabilities=tuple(capabilities),
        topics=tuple(topics),
        expires_ns=expires_ns,
        depth=depth,
    )
    token_keep(token)
    return token


def delegate(
    giver: Identity,
    subject: str,
    capabilities: Iterable[str],
    lifetime: timedelta,
    *,
    topics: Iterable[str] = (),
    depth: int = 0,
) -> tokens.Token:
    """Delegate capabilities that `giver` holds here: issue a token that rests on one of the giver's tokens.

    It expires no later than that token, and is revoked with it. Raises Refusal if no single token covers everything.
    """
    asked, channels = tuple(capabilities), tuple(topics)
    # The API token in use may allow less than the giver's tokens: what it does not allow cannot be delegated either.
    for path in asked:
        decision = authorize(giver, path)
        if not decision.allowed:
            raise Refusal(
                "not_authorized",
                f"you cannot delegate a capability that you may not use yourself: {decision.why}",
                status=403,
                hint=f"leave {path} out, or ask a root of this node to grant it",
                capability=path,
            )
    wanted_ns = time.time_ns() + int(lifetime.total_seconds() * NS)
    scope = scope_of(giver)
    if scope is not None and scope.until is not None:
        wanted_ns = min(wanted_ns, int(scope.until.timestamp() * NS))
    flaws = []
    # Prefer the token that lasts longest: the former token of a role may still be valid for a while.
    for parent in sorted(selectors.tokens_of(giver.did), key=lambda held: -held.expires_ns):
        expires_ns = min(wanted_ns, *(link.expires_ns for link in parent.links()))
        if tokens.allow_delegation(
            parent, issuer=giver.did, audience="", topics=channels, expires_ns=expires_ns, capabilities=asked
        ):
            token = tokens.issue(
                key_of_identity(giver),
                action="delegate",
                subject=subject,
                capabilities=asked,
                topics=channels,
                expires_ns=expires_ns,
                depth=depth,
                chain=parent,
            )
            token_keep(token)
            return token
        flaws.append(f"one covers {', '.join(parent.capabilities)}")
    raise Refusal(
        "not_authorized",
        f"{giver} holds no token here that covers {', '.join(asked + channels)} and may be delegated",
        status=403,
        hint=f"one token must cover everything; the tokens of {giver}: {'; '.join(flaws) or 'none'}",
    )


def token_keep(token: tokens.Token, context: str = "") -> None:
    """Store a token that was issued here, so that its holder need not send it.

    `context` names the context whose key issued the token for use on other sites. Such a token is listed, and people
    are told before it expires, but it gives no rights here.
    """
    owner = identity_for_peer(token.subject)
    Token.objects.create(
        owner=owner,
        issuer=token.issuer,
        subject=token.subject,
        action=token.action,
        capabilities=list(token.capabilities),
        topics=list(token.topics),
        nonce=key_parts(token.key)[2],
        document=token.document(),
        parent=selectors.rows_of(token.chain.key).first() if token.chain else None,
        context=context,
        audience=token.audience,
        expires_at=moment_of(token.expires_ns),
    )


def revoke(row: Token, key: Signer | None = None) -> tokens.Token:
    """Revoke a token that was issued here, and return the revocation for other sites. This cannot be undone.

    With the token of a role, its former tokens that are still valid are revoked too, because they give nearly the same
    rights. `key` is the issuer's key if somebody has to unlock it.
    """
    if not row.context:
        return revoke_all([row])[0]
    # Sign outside a transaction: a hardware wallet waits until somebody confirms.
    key = key or key_at_hand(row.context, f"{DMS} cap revoke {row.pk}")
    revocation = tokens.revoke(key, tokens.Token.parse(row.document))
    anchors_add(row.context, revoke=(revocation,))
    return revocation


def revoke_all(rows: Iterable[Token]) -> list[tokens.Token]:
    """Revoke all the tokens or none, as `revoke` does; return the revocations."""
    with transaction.atomic():
        revocations = []
        for row in rows:
            revocations.append(_revoked(row))
            former = Token.objects.filter(
                former_of__token=row, revoked_at=None, expires_at__gt=timezone.now()
            )
            for one in former:
                _revoked(one)
        anchors_prune()
    return revocations


def _revoked(row: Token) -> tokens.Token:
    token = tokens.Token.parse(row.document)
    issuer = Identity.objects.get(did=row.issuer)
    revocation = tokens.issue(
        key_of_identity(issuer),
        action="revoke",
        subject=token.subject,
        capabilities=token.capabilities,
        expires_ns=token.expires_ns,
        nonce=token.nonce,
    )
    Token.objects.filter(pk=row.pk, revoked_at=None).update(revoked_at=timezone.now())
    kept, fresh = Anchor.objects.get_or_create(
        context=selectors.CONTEXT,
        kind=Anchor.Kind.REVOKE,
        key=token.key,
        defaults={"token": revocation.document(), "expires_at": row.expires_at},
    )
    if fresh:
        revocation_publish([revocation])
    return revocation if fresh or not kept.token else tokens.Token.parse(kept.token)


def root_add(did: str) -> None:
    """Make `did` a root of this site."""
    Anchor.objects.get_or_create(context=selectors.CONTEXT, kind=Anchor.Kind.ROOT, key=did)


def root_remove(did: str) -> None:
    """Remove `did` from the roots of this site."""
    with transaction.atomic():
        Anchor.objects.filter(context=selectors.CONTEXT, kind=Anchor.Kind.ROOT, key=did).delete()
        anchors_prune()


def is_root(identity: Identity) -> bool:
    """Say whether `identity` may do everything: it is the site's own node or a root, and no API token limits it."""
    scope = scope_of(identity)
    if scope is not None and not scope.whole:
        return False
    kept = identity.__dict__.get("_remembers")
    context = kept[0] if kept else selectors.site_context()
    return identity.did == context.did or identity.did in context.roots


def sees_all(identity: Identity) -> bool:
    """Say whether `identity` sees the deployments of everybody here, as roots and holders of `SEES_ALL` do."""
    return authorize(identity, SEES_ALL).allowed


def narrowed(identity: Identity, scope: Scope | None) -> Identity:
    """Limit `identity` to the scope of the API token in use."""
    identity.__dict__["_scope"] = scope
    return identity


def scope_of(identity: Identity) -> Scope | None:
    """Return the scope of the API token in use; None without one."""
    scope: Scope | None = identity.__dict__.get("_scope")
    return scope


def bound_to(identity: Identity) -> str:
    """Return the id of the deployment to which the API token in use is limited; empty without such a limit."""
    scope = scope_of(identity)
    return scope.deployment if scope is not None else ""


def remember(identity: Identity) -> Identity:
    """Read the context and tokens of `identity` only once for all checks of a request. `forget` drops what was read."""
    identity.__dict__["_remembers"] = None
    return identity


def forget(identity: Identity) -> None:
    """Drop what `remember` keeps about `identity`, so that the next check reads it again."""
    if "_remembers" in identity.__dict__:
        identity.__dict__["_remembers"] = None
        identity.__dict__.pop("_teams", None)
        identity.__dict__.pop("_shared", None)


def _grounds(identity: Identity) -> tuple[CapabilityContext, tuple[tokens.Token, ...]]:
    kept: tuple[CapabilityContext, tuple[tokens.Token, ...]] | None = identity.__dict__.get("_remembers")
    if kept is None:
        context = selectors.site_context()
        free = identity.did == context.did or identity.did in context.roots
        kept = (context, () if free else selectors.tokens_of(identity.did))
        if "_remembers" in identity.__dict__:
            identity.__dict__["_remembers"] = kept
    return kept


def authorize(identity: Identity, capability: str) -> Decision:
    """Decide whether `identity` may invoke `capability` inside this site, and by which tokens."""
    scope = scope_of(identity)
    if scope is not None and (why := scope.lacks(capability)):
        return Decision(allowed=False, why=why)
    context, held = _grounds(identity)
    if identity.did == context.did or identity.did in context.roots:
        return Decision(allowed=True, why="a root of this node", token_keys=())
    return permits(context, identity.did, capability, held, time.time_ns())


def audit(
    *,
    actor: str,
    path: str,
    outcome: str,
    source: str,
    reason: str = "",
    remote_addr: str = "",
    request: dict[str, Any] | None = None,
    token_chain: Iterable[str] = (),
    changes: list[dict[str, Any]] | None = None,
) -> None:
    """Write an entry of the audit log. `capabilities.audit.recorder` describes `changes`."""
    AuditEntry.objects.create(
        actor=actor[:160],
        path=path[:255],
        outcome=outcome,
        reason=reason.replace("\x00", ""),
        source=source,
        remote_addr=remote_addr[:64],
        request=request or {},
        token_chain=list(token_chain),
        changes=changes or [],
    )
