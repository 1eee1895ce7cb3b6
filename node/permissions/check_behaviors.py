"""Behaviors that check whether a DID has a capability, and that inspect a token."""

import time
from collections.abc import Iterable
from dataclasses import replace
from typing import Any

from pydantic import Field

from capabilities.anchor import contexts
from capabilities.config.numbers import NUMBERS
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from capabilities.selectors import CONTEXT, get_site_context, list_held_tokens
from capabilities.token.rules import access_check
from capabilities.token.rules.access_check import AccessCheckResult
from capabilities.token.rules.inspection import LinkDocument, inspect_token_chain
from capabilities.token.rules.tokens import Token, TokenList
from node.actors.registry import Call, behavior
from node.actors.rules.message import Message
from node.actors.rules.shapes import Shaped
from node.models import Peer
from node.peers.exclusions import PEER_ENDED_CODE
from node.peers.rules.delivery import RefusedThere
from node.peers.services.sending import build_peer_destination, invoke_peer
from node.permissions import site_access
from node.permissions.behaviors import TOKENS_DESCRIPTION, parse_token_field, validate_key_did

CHECK = "/dms/cap/check"
REMOTE_REASON_MAX_CHARS = 1000


class CapCheckRequest(Message):
    """The question whether the DID `Who` may invoke the path `Can`, here or on another node."""

    who: str = Field(alias="Who", max_length=160, description="DID of the caller.")
    can: str = Field(alias="Can", max_length=512, description="Capability path, such as a behavior.")
    on: str = Field("", alias="On", max_length=160, description="DID of another node; empty: this one.")
    provide: dict[str, Any] = Field(
        default_factory=dict,
        alias="Provide",
        description=f"Tokens that `Who` sends with its messages. {TOKENS_DESCRIPTION}",
    )


class CapCheckResponse(Message):
    """The response: with the chain that allows it, or with what is missing and the commands that add it."""

    allowed: bool = Field(alias="Allowed")
    why: str = Field(alias="Why")
    chain: list[Shaped[LinkDocument]] = Field(default_factory=list, alias="Chain")
    missing: str = Field("", alias="Missing")
    commands: list[str] = Field(default_factory=list, alias="Commands")
    known: bool = Field(
        True,
        alias="Known",
        description="False: only the other node knows, and it did not answer. `Allowed` is then false.",
    )


@behavior(CHECK, request=CapCheckRequest, response=CapCheckResponse)
def cap_check(call: Call, request: CapCheckRequest) -> CapCheckResponse:
    """Say whether a DID may invoke a path: by which chain, or what is missing and which commands add it."""
    if not call.is_root and request.who != call.invoker.did:
        raise Refusal(
            "not_authorized",
            "only an administrator may ask about others",
            status=403,
            hint=f"ask about yourself: {call.invoker.did}",
        )
    return evaluate_capability_check(
        request.who, request.can, request.on, sent=parse_token_field(request.provide, "Provide")
    )


def evaluate_capability_check(
    who: str, can: str, on: str = "", name: str = "", sent: Iterable[Token] = ()
) -> CapCheckResponse:
    """Answer the question from the tables of this site, by the context `name`; an empty name means the node's own.

    `sent` are tokens that `who` sends with its messages, besides those that this site knows.
    """
    validate_key_did(who)
    now_ns, site = time.time_ns(), get_site_context()
    context = site if on == site.did else contexts.load_context(name or CONTEXT)
    sent = (*sent, *site_access.list_known_delegations(who))
    if on in ("", context.did) and context.did == site.did:
        verdict = site_access.evaluate_site_access(who, can, sent)
    elif on in ("", context.did):
        held, option = list_held_tokens(who), f"-c {name} "
        verdict = access_check.check_local_access(context, who, can, held, now_ns, sent=sent, option=option)
    else:
        validate_key_did(on, "On")
        context = site
        verdict = access_check.check_remote_access(site, who, can, on, sent, now_ns)
        # The other site answers this site only questions about this site.
        if who == site.did:
            offered = tuple(access_check.iter_usable_delegations(site, sent, who, can, on, now_ns, []))
            verdict = _query_remote_site(verdict, who, can, on, offered)
    chain = inspect_token_chain(verdict.chain[0], now_ns, context.anchors.revoked) if verdict.chain else ()
    return CapCheckResponse(
        allowed=verdict.allowed,
        why=verdict.why,
        chain=[link.document() for link in chain],
        missing=verdict.missing,
        commands=list(verdict.commands),
        known=verdict.known,
    )


def _query_remote_site(
    verdict: AccessCheckResult, who: str, can: str, on: str, offered: tuple[Token, ...]
) -> AccessCheckResult:
    """Ask the site `on` and return its answer. If it gives none, return `verdict`, with the reason if it is uncertain.

    The site is asked even if the chain is good: it may have revoked a token or blocked this site.
    """
    peer = Peer.objects.filter(did=on).first()
    if peer is None:
        return _mark_unconfirmed(
            verdict, "this site cannot ask that node, because it knows no site with this DID"
        )
    request: dict[str, object] = {"Who": who, "Can": can}
    if offered:
        request["Provide"] = TokenList(offered).document()
    try:
        response = invoke_peer(
            build_peer_destination(peer), CHECK, request, timeout_s=NUMBERS.peer_hello_timeout_s, rounds=1
        ).payload
    except Refusal as refusal:
        refused_remotely = isinstance(refusal, RefusedThere) and refusal.members["signed"]
        if refused_remotely and refusal.code == "peer_blocked":
            unblock = f"at {on}: {DMS} machines peers unblock {who}"
            return AccessCheckResult(
                False, refusal.detail, missing="the removal of the block there", commands=(unblock,)
            )
        if refused_remotely and refusal.code == PEER_ENDED_CODE:
            rejoin_commands = (f"at {on}: {DMS} machines invite", f"here: {DMS} machines join LINK")
            return AccessCheckResult(
                False, refusal.detail, missing="a new invitation", commands=rejoin_commands
            )
        may_not_ask = refused_remotely and refusal.members.get("capability") == CHECK
        grant_commands = (
            (f"or, so that it may answer, at {on}: {DMS} people cap grant {who} {CHECK}",)
            if may_not_ask
            else ()
        )
        return _mark_unconfirmed(verdict, refusal.detail, grant_commands)
    if not isinstance(response, dict) or not isinstance(response.get("Allowed"), bool):
        return _mark_unconfirmed(verdict, "this site does not understand the answer of that node")
    # Show its reason, but never a command that it proposes.
    reason = f"{on} says: {str(response.get('Why', ''))[:REMOTE_REASON_MAX_CHARS]}"
    if not response["Allowed"]:
        missing = verdict.missing or f"a delegation of {can} to {who} that {on} still accepts"
        commands = verdict.commands or (f"at {on}: {DMS} people cap grant {who} {can}",)
        return AccessCheckResult(False, reason, missing=missing, commands=commands)
    used = next((token for token in offered if token.key in _list_chain_keys(response.get("Chain"))), None)
    return AccessCheckResult(True, reason, tuple(used.iter_chain()) if used else ())


def _mark_unconfirmed(
    verdict: AccessCheckResult, reason: str, commands: tuple[str, ...] = ()
) -> AccessCheckResult:
    """Return the answer of this site alone. If it is not certain, add `reason` the other site gave none."""
    if verdict.allowed:
        return verdict
    return replace(verdict, why=f"{verdict.why}; {reason}", commands=verdict.commands + commands)


def _list_chain_keys(chain: Any) -> list[Any]:
    return [link.get("key") for link in chain if isinstance(link, dict)] if isinstance(chain, list) else []


class CapInspectRequest(Message):
    """The tokens to inspect."""

    token: dict[str, Any] = Field(alias="Token", description="A token, or a token list.")


class Inspected(Message):
    """One token with the links of its chain, from the token itself to the root."""

    links: list[Shaped[LinkDocument]] = Field(
        alias="Links", description="Each link, with its errors if it is not valid."
    )
    holds: bool = Field(alias="Holds", description="Whether every link is valid here and now.")


class CapInspectResponse(Message):
    """Every inspected token."""

    tokens: list[Inspected] = Field(alias="Tokens")


@behavior("/dms/cap/inspect", request=CapInspectRequest, response=CapInspectResponse)
def cap_inspect(call: Call, request: CapInspectRequest) -> CapInspectResponse:
    """Show each link of a token's chain: issuer, subject, capabilities, expiry, and whether the link is valid.

    `/dms/cap/check` says whether a node accepts the chain.
    """
    now_ns, revoked = time.time_ns(), get_site_context().anchors.revoked
    inspected = []
    for token in TokenList.from_token_or_list(request.token).tokens:
        chain = [link.document() for link in inspect_token_chain(token, now_ns, revoked)]
        inspected.append(Inspected(links=chain, holds=all(link["holds"] for link in chain)))
    return CapInspectResponse(tokens=inspected)
