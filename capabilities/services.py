"""Writes identities, tokens, revocations and root anchors, and decides what an identity may do (`authorize`)."""

import time
from collections.abc import Callable, Iterable
from datetime import timedelta
from typing import TYPE_CHECKING, Any

from django.db import transaction
from django.utils import timezone

from capabilities import selectors
from capabilities.anchor.cleanup import prune_anchors
from capabilities.anchor.contexts import add_anchors, require_unattended_signer
from capabilities.anchor.rules.context import AccessDecision, CapabilityContext, decide_access
from capabilities.key import custody
from capabilities.key.rules.did import encode_did_key
from capabilities.key.rules.keys import PrivateKey, Signer
from capabilities.models import Anchor, AuditEntry, Identity, Token
from capabilities.people.rules import SEES_ALL
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from capabilities.rules.times import NS, ns_to_datetime
from capabilities.token.revocations import publish_revocations
from capabilities.token.rules import tokens
from capabilities.token.rules.api_scope import ApiTokenScope
from capabilities.token.rules.token_format import split_token_key

if TYPE_CHECKING:
    from django.contrib.auth.models import AbstractUser


def ensure_user_identity(user: AbstractUser) -> Identity:
    """Return the user's identity. The first call creates it with a new key."""
    existing = Identity.objects.filter(user_id=user.pk).first()
    if existing is not None:
        return existing
    key = PrivateKey.generate()
    identity, _ = Identity.objects.get_or_create(
        user_id=user.pk,
        defaults={
            "did": encode_did_key(key.public),
            "kind": Identity.Kind.USER,
            "name": user.get_username(),
            "sealed_key": custody.seal_secret(key.marshal()),
        },
    )
    return identity


def get_did_suffix(did: str) -> str:
    """Return the end of a DID, which stands for a missing name."""
    return did[-12:]


def ensure_peer_identity(did: str, choose_name: Callable[[str], str] = get_did_suffix) -> Identity:
    """Return the identity of `did`.

    If it is new here, create it as a peer's, with the name that `choose_name` returns.
    """
    existing = Identity.objects.filter(did=did).first()
    if existing is not None:
        return existing
    identity, _ = Identity.objects.get_or_create(
        did=did, defaults={"kind": Identity.Kind.PEER, "name": choose_name(did)}
    )
    return identity


def load_identity_signer(identity: Identity) -> Signer:
    """Return the signer of an identity of this site. Raises Refusal for a peer's identity."""
    if identity.sealed_key:
        return PrivateKey.unmarshal(custody.unseal_secret(bytes(identity.sealed_key)))
    key = custody.load_node_signer() if identity.kind == Identity.Kind.NODE else None
    if key is None or encode_did_key(key.public) != identity.did:
        raise Refusal(
            "key_not_here",
            f"this site does not hold the private key of {identity.did}",
            status=409,
            hint="sign it where that key is",
        )
    return key


def grant_capabilities(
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
    token = tokens.issue_token(
        load_identity_signer(node_identity),
        action=action,
        subject=subject,
        capabilities=tuple(capabilities),
        topics=tuple(topics),
        expires_ns=expires_ns,
        depth=depth,
    )
    store_issued_token(token)
    return token


def delegate_capabilities(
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
    requested_paths, requested_topics = tuple(capabilities), tuple(topics)
    # The API token in use may allow less than the giver's tokens: what it does not allow cannot be delegated either.
    for path in requested_paths:
        decision = authorize(giver, path)
        if not decision.allowed:
            raise Refusal(
                "not_authorized",
                f"you cannot delegate a capability that you may not use yourself: {decision.why}",
                status=403,
                hint=f"leave {path} out, or ask an administrator to grant it",
                capability=path,
            )
    wanted_ns = time.time_ns() + int(lifetime.total_seconds() * NS)
    scope = get_api_scope(giver)
    if scope is not None and scope.until is not None:
        wanted_ns = min(wanted_ns, int(scope.until.timestamp() * NS))
    problems = []
    # Prefer the token that lasts longest: the former token of a role may still be valid for a while.
    for parent in sorted(selectors.list_held_tokens(giver.did), key=lambda held: -held.expires_ns):
        expires_ns = min(wanted_ns, *(link.expires_ns for link in parent.iter_chain()))
        if tokens.allows_delegation(
            parent,
            issuer=giver.did,
            audience="",
            topics=requested_topics,
            expires_ns=expires_ns,
            capabilities=requested_paths,
        ):
            token = tokens.issue_token(
                load_identity_signer(giver),
                action="delegate",
                subject=subject,
                capabilities=requested_paths,
                topics=requested_topics,
                expires_ns=expires_ns,
                depth=depth,
                chain=parent,
            )
            store_issued_token(token, made_with=get_api_token_key(giver))
            return token
        problems.append(f"one covers {', '.join(parent.capabilities)}")
    raise Refusal(
        "not_authorized",
        f"{giver} holds no token here that covers {', '.join(requested_paths + requested_topics)} and may be delegated",
        status=403,
        hint=f"one token must cover everything; the tokens of {giver}: {'; '.join(problems) or 'none'}",
    )


def store_issued_token(token: tokens.Token, context: str = "", *, made_with: str = "") -> None:
    """Store a token that was issued here, so that its holder need not send it.

    `context` names the context whose key issued the token for use on other sites. Such a token is listed, and people
    are told before it expires, but it gives no rights here.
    """
    owner = ensure_peer_identity(token.subject)
    Token.objects.create(
        owner=owner,
        issuer=token.issuer,
        subject=token.subject,
        action=token.action,
        capabilities=list(token.capabilities),
        topics=list(token.topics),
        nonce=split_token_key(token.key)[2],
        document=token.document(),
        parent=selectors.select_token_by_key(token.chain.key).first() if token.chain else None,
        context=context,
        audience=token.audience,
        made_with=made_with,
        expires_at=ns_to_datetime(token.expires_ns),
    )


def revoke_issued_token(row: Token, key: Signer | None = None) -> tokens.Token:
    """Revoke a token that was issued here, and return the revocation for other sites. This cannot be undone.

    With the token of a role, its former tokens that are still valid are revoked too, because they give nearly the same
    rights. `key` is the issuer's key if somebody has to unlock it.
    """
    if not row.context:
        return revoke_issued_tokens([row])[0]
    # Sign outside a transaction: a hardware wallet waits until somebody confirms.
    key = key or require_unattended_signer(row.context, f"{DMS} people cap revoke {row.pk}")
    revocation = tokens.issue_revocation(key, tokens.Token.parse(row.document))
    add_anchors(row.context, revoke=(revocation,))
    return revocation


def revoke_issued_tokens(rows: Iterable[Token]) -> list[tokens.Token]:
    """Revoke all the tokens or none, as `revoke` does; return the revocations."""
    with transaction.atomic():
        revocations = []
        for row in rows:
            revocations.append(_record_revocation(row))
            former = Token.objects.filter(
                former_holding__token=row, revoked_at=None, expires_at__gt=timezone.now()
            )
            for former_token in former:
                _record_revocation(former_token)
        prune_anchors()
    return revocations


def _record_revocation(row: Token) -> tokens.Token:
    token = tokens.Token.parse(row.document)
    issuer = Identity.objects.get(did=row.issuer)
    revocation = tokens.issue_token(
        load_identity_signer(issuer),
        action="revoke",
        subject=token.subject,
        capabilities=token.capabilities,
        expires_ns=token.expires_ns,
        nonce=token.nonce,
    )
    Token.objects.filter(pk=row.pk, revoked_at=None).update(revoked_at=timezone.now())
    anchor, created = Anchor.objects.get_or_create(
        context=selectors.CONTEXT,
        kind=Anchor.Kind.REVOKE,
        key=token.key,
        defaults={"token": revocation.document(), "expires_at": row.expires_at},
    )
    if created:
        publish_revocations([revocation])
    return revocation if created or not anchor.token else tokens.Token.parse(anchor.token)


def add_root_anchor(did: str) -> None:
    """Make `did` a root of this site."""
    Anchor.objects.get_or_create(context=selectors.CONTEXT, kind=Anchor.Kind.ROOT, key=did)


def remove_root_anchor(did: str) -> None:
    """Remove `did` from the roots of this site."""
    with transaction.atomic():
        Anchor.objects.filter(context=selectors.CONTEXT, kind=Anchor.Kind.ROOT, key=did).delete()
        prune_anchors()


def is_root(identity: Identity) -> bool:
    """Say whether `identity` may do everything: it is the site's own node or a root, and no API token limits it."""
    scope = get_api_scope(identity)
    if scope is not None and not scope.is_unrestricted:
        return False
    cached = identity.__dict__.get("_remembers")
    context = cached[0] if cached else selectors.get_site_context()
    return identity.did == context.did or identity.did in context.roots


def can_see_all_deployments(identity: Identity) -> bool:
    """Say whether `identity` sees the deployments of everybody here, as roots and holders of `SEES_ALL` do."""
    return authorize(identity, SEES_ALL).allowed


def apply_api_scope(identity: Identity, scope: ApiTokenScope | None) -> Identity:
    """Limit `identity` to the scope of the API token in use."""
    identity.__dict__["_scope"] = scope
    return identity


def get_api_scope(identity: Identity) -> ApiTokenScope | None:
    """Return the scope of the API token in use; None without one."""
    scope: ApiTokenScope | None = identity.__dict__.get("_scope")
    return scope


def get_api_token_key(identity: Identity) -> str:
    """Return the key of the API token in use; empty without one."""
    scope = get_api_scope(identity)
    return scope.key if scope is not None else ""


def get_scoped_deployment_id(identity: Identity) -> str:
    """Return the id of the deployment to which the API token in use is limited; empty without such a limit."""
    scope = get_api_scope(identity)
    return scope.deployment if scope is not None else ""


def enable_rights_cache(identity: Identity) -> Identity:
    """Read the context and tokens of `identity` only once for all checks of a request. `forget` drops what was read."""
    identity.__dict__["_remembers"] = None
    return identity


def clear_rights_cache(identity: Identity) -> None:
    """Drop what `enable_rights_cache` keeps about `identity`, so that the next check reads it again."""
    if "_remembers" in identity.__dict__:
        identity.__dict__["_remembers"] = None
        identity.__dict__.pop("_teams", None)
        identity.__dict__.pop("_memberships", None)
        identity.__dict__.pop("_shared", None)


def _load_context_and_tokens(identity: Identity) -> tuple[CapabilityContext, tuple[tokens.Token, ...]]:
    cached: tuple[CapabilityContext, tuple[tokens.Token, ...]] | None = identity.__dict__.get("_remembers")
    if cached is None:
        context = selectors.get_site_context()
        is_unrestricted = identity.did == context.did or identity.did in context.roots
        cached = (context, () if is_unrestricted else selectors.list_held_tokens(identity.did))
        if "_remembers" in identity.__dict__:
            identity.__dict__["_remembers"] = cached
    return cached


def authorize(identity: Identity, capability: str) -> AccessDecision:
    """Decide whether `identity` may invoke `capability` inside this site, and by which tokens."""
    scope = get_api_scope(identity)
    if scope is not None and (reason := scope.describe_denial(capability)):
        return AccessDecision(allowed=False, why=reason)
    context, held = _load_context_and_tokens(identity)
    if identity.did == context.did or identity.did in context.roots:
        return AccessDecision(allowed=True, why="a root of this node", token_keys=())
    if identity.is_guest_account:
        # Paths below an allowed one often lead beyond the guest's own work, as `update/hook` does below `update`.
        held = tuple(token for token in held if capability in token.capabilities)
        if not held:
            return AccessDecision(allowed=False, why="it is not open to this guest account")
    return decide_access(context, identity.did, capability, held, time.time_ns())


def record_audit_entry(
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
