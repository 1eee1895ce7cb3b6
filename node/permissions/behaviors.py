"""Behaviors that list, anchor, grant, delegate, revoke and renew tokens, and accept revocations of other sites."""

import time
from collections.abc import Callable, Iterable
from datetime import timedelta
from typing import Any, Literal

from pydantic import Field

from capabilities import services
from capabilities.anchor import contexts
from capabilities.config.numbers import NUMBERS
from capabilities.key.rules.did import InvalidDidError, decode_did_key
from capabilities.models import Identity
from capabilities.models import Token as TokenRow
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Reason, Refusal, not_found
from capabilities.selectors import CONTEXT, get_site_context, select_token_by_key
from capabilities.token import services as grants
from capabilities.token.delegation import delegate_received_tokens
from capabilities.token.revocations import accept_revocations
from capabilities.token.rules.token_format import TokenListDocument, build_did_object, validate_token_path
from capabilities.token.rules.tokens import Token, TokenList
from capabilities.token.waiver import waive_own_token
from node.actors.registry import Call, behavior
from node.actors.rules.message import Message
from node.actors.rules.shapes import Shaped
from node.guests.agreements import extend_agreement_to_token
from node.p2p.admission import REVOCATION
from node.permissions.ways import WaysLeft, list_remaining_access_routes

TOKENS_DESCRIPTION = "A token, or a token list."
MAX_LIFETIME_S = 36_500 * 86_400


class CapListRequest(Message):
    """The context to list."""

    context: str = Field("", alias="Context", max_length=64, description="Empty: the node's own, `dms`.")


class CapListResponse(Message):
    """The four lists of a context, and the sites that were ended."""

    ok: bool = Field(True, alias="OK")
    error: str = Field("", alias="Error")
    context: str = Field(alias="Context")
    did: dict[str, str] = Field(alias="DID", description="DID of the key that the context belongs to.")
    roots: list[dict[str, str]] = Field(alias="Roots", description="DIDs that may do everything.")
    require: Shaped[TokenListDocument] = Field(
        alias="Require", description="Token list that names the DIDs whose tokens are accepted."
    )
    provide: Shaped[TokenListDocument] = Field(
        alias="Provide", description="Token list that others gave to this node."
    )
    revoke: Shaped[TokenListDocument] = Field(alias="Revoke", description="Token list of revocations.")
    ended: list[dict[str, str]] = Field(
        default_factory=list,
        alias="Ended",
        description="DIDs of sites that have no rights here until they are invited again.",
    )


class CapAnchorRequest(Message):
    """The tokens to anchor in the node's context. A message cannot add a root."""

    root: list[dict[str, str]] = Field(default_factory=list, alias="Root", description="Must be empty.")
    require: dict[str, Any] = Field(default_factory=dict, alias="Require", description=TOKENS_DESCRIPTION)
    provide: dict[str, Any] = Field(default_factory=dict, alias="Provide", description=TOKENS_DESCRIPTION)
    revoke: dict[str, Any] = Field(default_factory=dict, alias="Revoke", description=TOKENS_DESCRIPTION)


class TokensRequest(Message):
    """Tokens of one kind."""

    token: dict[str, Any] = Field(alias="Token", description=TOKENS_DESCRIPTION)


class CapAnchorResponse(Message):
    """`OK` if all tokens are anchored. If one is invalid, none is anchored."""

    ok: bool = Field(True, alias="OK")
    error: str = Field("", alias="Error")


class CapRemoveRequest(Message):
    """The anchor to remove from the node's context. A root is removed on the machine itself."""

    kind: Literal["require", "provide"] = Field(alias="Kind")
    key: str = Field(alias="Key", max_length=400, description="issuer#subject#nonce of the anchored token.")


class CapGiveRequest(Message):
    """The DID that gets capabilities, and how often it may delegate them."""

    subject: str = Field(alias="Subject", max_length=160, description="DID that gets the capabilities.")
    capabilities: list[str] = Field(alias="Capabilities", min_length=1, max_length=64)
    topics: list[str] = Field(default_factory=list, alias="Topics", max_length=64)
    depth: int = Field(
        0,
        alias="Depth",
        ge=0,
        le=2**63,
        description="How often the token may be delegated; 0: without limit.",
    )


class CapGrantRequest(CapGiveRequest):
    """The DID that gets capabilities, for how long, and how often it may delegate them."""

    lifetime_s: float = Field(NUMBERS.role_grant_lifetime_s, alias="LifetimeSeconds", gt=0, le=MAX_LIFETIME_S)


class CapDelegateRequest(CapGiveRequest):
    """The DID that gets capabilities, from which token, for how long, and how often it may delegate them."""

    lifetime_s: float | None = Field(
        None,
        alias="LifetimeSeconds",
        gt=0,
        le=MAX_LIFETIME_S,
        description="Without it: as long as the token that the delegation rests on.",
    )
    anchor: str = Field(
        "",
        alias="Anchor",
        max_length=400,
        description="Only for a root: key of the provide anchor that the node delegates. "
        "Empty: the invoker delegates a token of their own.",
    )


class CapTokensResponse(Message):
    """The issued tokens."""

    ok: bool = Field(True, alias="OK")
    token: Shaped[TokenListDocument] = Field(alias="Token", description="Token list.")


class CapRevokeRequest(Message):
    """A token that this node issued, by its number in the list of tokens or by its key."""

    id: int = Field(0, alias="ID", ge=0)
    key: str = Field("", alias="Key", max_length=400, description="issuer#subject#nonce")


class CapRevokeResponse(CapTokensResponse, WaysLeft):
    """The revocation, and the ways by which the token's holder still gets in. Work that runs goes on."""


class CapRemoveResponse(CapAnchorResponse, WaysLeft):
    """`OK`, and the ways by which the subject of a require anchor still gets in."""


class CapWaiveRequest(Message):
    """A token that the invoker holds, by its number in the list of tokens or by its key."""

    id: int = Field(0, alias="ID", ge=0)
    key: str = Field("", alias="Key", max_length=400, description="issuer#subject#nonce")


@behavior("/dms/cap/list", request=CapListRequest, response=CapListResponse)
def cap_list(call: Call, request: CapListRequest) -> CapListResponse:
    """Show the unexpired entries of a capability context: roots, require, provide, revoke, and ended sites."""
    name = request.context or CONTEXT
    if name != CONTEXT and not call.is_root:
        raise not_found("context", name)
    did, anchors = contexts.load_valid_anchors(name)
    ended = sorted(get_site_context().ended) if name == CONTEXT else ()
    ended_documents = [build_did_object(ended_did) for ended_did in ended]
    return CapListResponse(context=name, ended=ended_documents, **anchors.document(did))


@behavior(
    "/dms/cap/anchor",
    request=CapAnchorRequest,
    response=CapAnchorResponse,
    changes=True,
    audit="change the anchors of [{Context}|the node]",
)
def cap_anchor(call: Call, request: CapAnchorRequest) -> CapAnchorResponse:
    """Anchor tokens in the node's context, all of them or none. A root can only be added on the machine itself."""
    if request.root:
        raise Refusal(
            "root_not_by_message",
            "a message cannot add a root, because a root may do everything here",
            status=403,
            hint=f"on the machine itself: {DMS} people cap anchor --root DID",
            reasons=(Reason("root_not_by_message", "must be empty", "Root"),),
        )
    return _anchor_tokens(
        call,
        require=parse_token_field(request.require, "Require"),
        provide=parse_token_field(request.provide, "Provide"),
        revoke=parse_token_field(request.revoke, "Revoke"),
    )


@behavior(
    "/dms/cap/require/anchor",
    request=TokensRequest,
    response=CapAnchorResponse,
    changes=True,
    audit="accept the tokens of others",
)
def require_anchor(call: Call, request: TokensRequest) -> CapAnchorResponse:
    """Accept the tokens of the DIDs that these tokens name."""
    return _anchor_tokens(call, require=parse_token_field(request.token, "Token"))


@behavior(
    "/dms/cap/provide/anchor",
    request=TokensRequest,
    response=CapAnchorResponse,
    changes=True,
    audit="keep tokens of others",
)
def provide_anchor(call: Call, request: TokensRequest) -> CapAnchorResponse:
    """Keep tokens that others gave to this node, so that it can use them there."""
    return _anchor_tokens(call, provide=parse_token_field(request.token, "Token"))


@behavior(
    "/dms/cap/revoke/anchor",
    request=TokensRequest,
    response=CapAnchorResponse,
    changes=True,
    audit="pass on revocations",
)
def revoke_anchor(call: Call, request: TokensRequest) -> CapAnchorResponse:
    """Apply revocations: the revoked tokens are invalid here at once, and at other sites soon."""
    return _anchor_tokens(call, revoke=parse_token_field(request.token, "Token"))


@behavior(
    "/dms/cap/remove",
    request=CapRemoveRequest,
    response=CapRemoveResponse,
    changes=True,
    audit="remove an anchor",
)
def cap_remove(call: Call, request: CapRemoveRequest) -> CapRemoveResponse:
    """Remove a require or provide anchor from the node's context."""
    token = contexts.load_anchor_token(CONTEXT, request.kind, request.key)
    if request.kind == "provide":
        contexts.remove_anchors(CONTEXT, provide=(token,))
        return CapRemoveResponse()
    contexts.remove_anchors(CONTEXT, require=(token,))
    return CapRemoveResponse(
        ways=list_remaining_access_routes(token.subject, token.capabilities) if call.is_root else []
    )


@behavior(
    "/dms/cap/grant",
    request=CapGrantRequest,
    response=CapTokensResponse,
    changes=True,
    audit="grant {Capabilities} to {Subject:site}",
)
def cap_grant(call: Call, request: CapGrantRequest) -> CapTokensResponse:
    """Grant capabilities of this node to a DID. The node keeps the token, so the DID need not send it."""
    if not call.is_root:
        raise Refusal(
            "not_authorized",
            "only an administrator may grant capabilities in the site's name",
            status=403,
            hint="delegate capabilities that you hold yourself: /dms/cap/delegate",
        )
    return _issue_token(call.node.identity, request, request.lifetime_s, services.grant_capabilities)


@behavior(
    "/dms/cap/delegate",
    request=CapDelegateRequest,
    response=CapTokensResponse,
    changes=True,
    audit="delegate {Capabilities} to {Subject:site}",
)
def cap_delegate(call: Call, request: CapDelegateRequest) -> CapTokensResponse:
    """Delegate capabilities that the invoker holds here, or, as a root, capabilities that others gave to the node.

    The new token rests on the token that gives these capabilities, and ends with it.
    """
    if not request.anchor:
        return _issue_token(
            call.invoker, request, request.lifetime_s or MAX_LIFETIME_S, services.delegate_capabilities
        )
    if not call.is_root:
        raise Refusal(
            "not_authorized",
            "only an administrator may delegate what others gave to the site",
            status=403,
            hint="leave Anchor out to delegate capabilities that you hold yourself",
        )
    _validate_grant_request(request)
    issued = delegate_received_tokens(
        CONTEXT,
        services.load_identity_signer(call.node.identity),
        subject=request.subject,
        capabilities=request.capabilities,
        expires_ns=time.time_ns() + int(request.lifetime_s * 1e9) if request.lifetime_s else 0,
        topics=request.topics,
        depth=request.depth,
        anchor=request.anchor,
    )
    return CapTokensResponse(token=TokenList(issued).document())


@behavior(
    "/dms/cap/revoke",
    request=CapRevokeRequest,
    response=CapRevokeResponse,
    changes=True,
    audit="revoke [token {ID}|tokens]",
)
def cap_revoke(call: Call, request: CapRevokeRequest) -> CapRevokeResponse:
    """Revoke a token that was issued here, and every token that rests on it. This cannot be undone."""
    row = get_issued_token_row(request.id, request.key)
    if not call.is_root and row.issuer != call.invoker.did:
        raise not_found("token", request.key or request.id)
    revocation = TokenList((services.revoke_issued_token(row),)).document()
    ways = list_remaining_access_routes(row.subject, row.capabilities) if call.is_root else []
    return CapRevokeResponse(token=revocation, ways=ways)


@behavior(
    "/dms/cap/waive",
    request=CapWaiveRequest,
    response=CapTokensResponse,
    changes=True,
    audit="give up [token {ID}|tokens]",
)
def cap_waive(call: Call, request: CapWaiveRequest) -> CapTokensResponse:
    """Give up a token that the invoker holds here, with every token that rests on it; other sites are told.

    A root may give up what another site granted to the node. This cannot be undone.
    """
    return CapTokensResponse(
        token=TokenList(waive_own_token(call.invoker, request.id, request.key)).document()
    )


@behavior(
    "/dms/cap/renew",
    request=CapRevokeRequest,
    response=CapTokensResponse,
    changes=True,
    audit="renew [token {ID}|a token]",
)
def cap_renew(call: Call, request: CapRevokeRequest) -> CapTokensResponse:
    """Renew a token that was issued here, for as long as it was given. The earlier token is valid until it expires."""
    row = get_issued_token_row(request.id, request.key)
    if not call.is_root and row.issuer != call.invoker.did:
        raise not_found("token", request.key or request.id)
    by = None if row.issuer == call.node.identity.did or call.is_root else call.invoker
    renewed = grants.renew_grant(row, by)
    extend_agreement_to_token(renewed)
    return CapTokensResponse(token=TokenList((renewed,)).document())


def validate_key_did(did: str, field: str = "Who") -> None:
    """Refuse a text that is not a DID with a key in it."""
    try:
        decode_did_key(did)
    except InvalidDidError as error:
        hint = f"`{DMS} people key did NAME` prints one"
        reason = Reason("invalid_did", error.detail, field, hint=hint)
        raise Refusal("invalid_did", error.detail, hint=hint, reasons=(reason,)) from None


def get_issued_token_row(number: int, key: str) -> TokenRow:
    """Return the token with this number or key that this node has issued. Raises Refusal."""
    row = (select_token_by_key(key) if key else TokenRow.objects.filter(pk=number)).first()
    if row is None:
        refusal = not_found("token", key or str(number))
        refusal.hint = (
            f"`{DMS} people cap list` shows the tokens of this site; only the issuer can revoke a token"
        )
        raise refusal
    return row


def _validate_grant_request(request: CapGiveRequest) -> None:
    """Refuse a subject or path that a token cannot hold, with the field's name."""
    validate_key_did(request.subject, "Subject")
    for field, paths in (("Capabilities", request.capabilities), ("Topics", request.topics)):
        for path in paths:
            try:
                validate_token_path(path, "capability")
            except Refusal as error:
                error.reasons = (Reason(error.code, error.detail, field, hint=error.hint),)
                raise


def _issue_token(
    issuer: Identity, request: CapGiveRequest, lifetime_s: float, issue: Callable[..., Token]
) -> CapTokensResponse:
    _validate_grant_request(request)
    contexts.require_peers_not_ended([request.subject])
    token = issue(
        issuer,
        request.subject,
        request.capabilities,
        timedelta(seconds=lifetime_s),
        topics=request.topics,
        depth=request.depth,
    )
    return CapTokensResponse(token=TokenList((token,)).document())


def _anchor_tokens(
    call: Call, *, require: Iterable[Token] = (), provide: Iterable[Token] = (), revoke: Iterable[Token] = ()
) -> CapAnchorResponse:
    _require_held_capabilities(call, require)
    by = None if call.is_root else call.invoker
    contexts.add_anchors(CONTEXT, require=require, provide=provide, revoke=revoke, by=by)
    return CapAnchorResponse()


def _require_held_capabilities(call: Call, require: Iterable[Token]) -> None:
    """Refuse require anchors for capabilities that the invoker lacks: they could use them to get these capabilities."""
    if call.is_root:
        return
    paths = dict.fromkeys(path for token in require for path in token.capabilities)
    missing_paths = [path for path in paths if not services.authorize(call.invoker, path).allowed]
    if missing_paths:
        raise Refusal(
            "not_authorized",
            f"you cannot accept tokens for capabilities that you lack: {', '.join(missing_paths)}",
            status=403,
            hint="ask an administrator",
            reasons=tuple(
                Reason("capability", f"you do not hold {path}", "Require") for path in missing_paths
            ),
        )


def parse_token_field(document: dict[str, Any], field: str) -> tuple[Token, ...]:
    """Return the tokens in the member `field` of a request. Raises Refusal that names the field."""
    try:
        return TokenList.from_token_or_list(document).tokens
    except Refusal as error:
        error.reasons = (Reason(error.code, error.detail, field),)
        raise


class RevokeBroadcastRequest(Message):
    """Revocations as a token list. The issuer of the revoked token signs each; any site may pass them on."""

    token: dict[str, Any] = Field(alias="Token", description="Token list.")


class RevokeBroadcastResponse(Message):
    """The number of revocations that were new here."""

    ok: bool = Field(True, alias="OK")
    added: int = Field(0, alias="Added")


@behavior(
    "/dms/cap/revoke/broadcast",
    request=RevokeBroadcastRequest,
    response=RevokeBroadcastResponse,
    changes=True,
    topic=REVOCATION,
    audit="report revocations",
)
def revoke_broadcast(call: Call, request: RevokeBroadcastRequest) -> RevokeBroadcastResponse:
    """Accept revocations: the revoked tokens are invalid at once, and this site tells other sites."""
    tokens = TokenList.from_document(request.token).tokens
    by = "" if call.is_root else call.invoker.did
    return RevokeBroadcastResponse(added=accept_revocations(tokens, by=by))
