"""The check whether a DID may invoke a behavior, here or on another node, and what is missing if not.

This node can decide about its own behaviors. About another node it is certain only if that node itself issued a link of
the tokens that the DID sends, because only that node knows whom else it trusts.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace

from capabilities.anchor.rules.context import CapabilityContext, permits
from capabilities.rules.product import DMS
from capabilities.token.rules.chains import allow_action, allow_delegation, anchored, covered
from capabilities.token.rules.token_format import Token


@dataclass(frozen=True, slots=True)
class Answer:
    """The result of a check.

    `chain` is the token that allows the call, from itself to its root. `missing` says what is missing, and `commands`
    add it; each begins with the place where it must run. If only another node knows, `known` and `allowed` are False.
    """

    allowed: bool
    why: str
    chain: tuple[Token, ...] = ()
    missing: str = ""
    commands: tuple[str, ...] = ()
    known: bool = True


def on_this_node(
    context: CapabilityContext,
    who: str,
    can: str,
    held: Iterable[Token],
    now_ns: int,
    *,
    sent: Iterable[Token] = (),
    option: str = "",
) -> Answer:
    """Say whether the node of `context` lets `who` invoke `can`.

    `held` are the tokens that the node issued to `who`, and `sent` the delegations that `who` sends with its
    messages. `option` is the option with which the suggested command selects this context.
    """
    decision = permits(context, who, can, held, now_ns)
    if decision.allowed:
        return Answer(True, decision.why, tuple(decision.token.links()) if decision.token else ())
    if who in context.ended:
        commands = (f"here: {DMS} invite", f"at the site of {who}: {DMS} join LINK")
        return Answer(False, decision.why, missing="a new invitation", commands=commands)
    flaws: list[str] = []
    if found := next(_accepted(context, who, can, sent, now_ns, flaws), None):
        token, why = found
        return Answer(True, why, tuple(token.links()))
    accepted = [token for token in context.anchors.require if _covers(context, token, can, now_ns)]
    grant = f"here: {DMS} cap grant {option}{who} {can}"
    others = dict.fromkeys(anchor.subject for anchor in accepted)
    missing = f"a token for {can} that names {who}, from this node or one of its roots"
    if others:
        missing += f", or a delegation by {' or '.join(others)}, whose tokens for it are accepted here"
    return Answer(
        False,
        "; ".join(dict.fromkeys([decision.why, *flaws])),
        missing=missing,
        commands=(grant, *(f"at the site of {did}: {DMS} cap grant {who} {can}" for did in others)),
    )


def _accepted(
    context: CapabilityContext, who: str, can: str, sent: Iterable[Token], now_ns: int, flaws: list[str]
) -> Iterator[tuple[Token, str]]:
    """Yield each require anchor and each delegation in `sent` that lets a message of `who` in, with the reason."""
    alone = _invocation(who, can, context.did, now_ns)
    for anchor in context.anchors.require:
        if allow_action(anchor, alone) and context.flaw(anchor, now_ns) is None:
            yield anchor, f"a require anchor accepts tokens that {who} signs itself"
    plain = _without(context, who)
    for given in usable_delegations(context, sent, who, can, context.did, now_ns, flaws):
        if plain.trusts(_invocation(who, can, context.did, now_ns, given)):
            yield given, f"a delegation by {given.issuer}, which {who} sends along"
        else:
            flaws.append(f"this node trusts no issuer in the chain from {given.issuer} for this capability")


@dataclass(frozen=True, slots=True)
class Opening:
    """A token that lets somebody invoke `paths`. Without a token, they are a root."""

    token: Token | None
    paths: tuple[str, ...]


def openings(
    context: CapabilityContext,
    who: str,
    below: Sequence[str],
    held: Sequence[Token],
    sent: Sequence[Token],
    now_ns: int,
    *,
    kept: Sequence[str] = (),
) -> list[Opening]:
    """Return everything that by itself lets `who` invoke a path below one of `below`, and not below one of `kept`."""
    # A chain allows the narrowest of its paths, so it is enough to try the paths that the tokens name.
    written = (path for token in (*held, *sent, *context.anchors.require) for path in token.capabilities)
    asked = [
        path
        for path in sorted({*below, *written})
        if covered(tuple(below), (path,)) and not covered(tuple(kept), (path,))
    ]
    found: dict[Token | None, list[str]] = {}
    plain = _without(context, who)
    for path in asked:
        ways: list[Token | None] = [token for token, _ in _accepted(context, who, path, sent, now_ns, [])]
        ways += [token for token in held if permits(plain, who, path, (token,), now_ns).allowed]
        ways += [None] if who in context.roots else []
        for way in ways:
            if not covered(tuple(found.setdefault(way, [])), (path,)):
                found[way].append(path)
    return [Opening(token, tuple(paths)) for token, paths in found.items()]


def may_delegate(context: CapabilityContext, below: Sequence[str], now_ns: int) -> dict[str, list[str]]:
    """Return the DIDs whose delegations this node accepts for paths below one of `below`, with these paths."""
    found = {did: list(below) for did in context.roots}
    for anchor in context.anchors.require:
        paths = [path for path in anchor.capabilities if covered(tuple(below), (path,))]
        paths += [path for path in below if covered(anchor.capabilities, (path,))]
        if paths and context.flaw(anchor, now_ns) is None:
            found[anchor.subject] = list(dict.fromkeys([*found.get(anchor.subject, ()), *paths]))
    return found


def on_other_node(
    context: CapabilityContext, who: str, can: str, on: str, sent: Iterable[Token], now_ns: int
) -> Answer:
    """Say whether the node `on` lets `who` invoke `can`, as far as the node of `context` can know.

    `sent` are the delegations that `who` sends with its messages.
    """
    if who == on:
        return Answer(True, "that node itself")
    flaws: list[str] = []
    usable = list(usable_delegations(context, sent, who, can, on, now_ns, flaws))
    for given in usable:
        if anchored(given, on):
            return Answer(
                True,
                f"{on} itself issued a link of the chain that goes with the message",
                tuple(given.links()),
            )
    if usable:
        others = " or ".join(dict.fromkeys(given.issuer for given in usable))
        why = f"a delegation by {others} goes with the message, and only {on} knows whether it accepts that"
    else:
        why = f"this node knows no token that gives {who} the capability {can} at {on}"
        why = ": ".join(filter(None, (why, "; ".join(dict.fromkeys(flaws)))))
    grant = f"at {on}: {DMS} cap grant {who} {can}, and here: {DMS} cap anchor --provide TOKENS"
    invite = f"at {on}: {DMS} invite --can {can}, and here: {DMS} join LINK"
    return Answer(
        False,
        why,
        tuple(usable[0].links()) if usable else (),
        missing=f"a delegation of {can} to {who} by {on}, as a provide anchor here",
        # An invitation gives its capabilities to the site that joins, so it helps only if that is `who`.
        commands=(invite, f"or {grant}") if who == context.did else (grant,),
        known=False,
    )


def usable_delegations(
    context: CapabilityContext,
    sent: Iterable[Token],
    who: str,
    can: str,
    to: str,
    now_ns: int,
    flaws: list[str],
) -> Iterator[Token]:
    """Yield the delegations in `sent` that let `who` invoke `can` at `to`. Add the faults of others to `flaws`."""
    for given in sent:
        if given.subject != who or given.audience not in ("", to):
            continue
        if not covered(given.capabilities, (can,)):
            flaws.append(f"the delegation by {given.issuer} covers only {', '.join(given.capabilities)}")
        elif (flaw := context.flaw(given, now_ns)) is not None:
            flaws.append(flaw.detail)
        elif not allow_delegation(
            given, issuer=who, audience=to, topics=(), expires_ns=now_ns, capabilities=(can,), action="invoke"
        ):
            flaws.append(f"the delegation by {given.issuer} allows no further token, not even for a message")
        else:
            yield given


def _invocation(who: str, can: str, to: str, now_ns: int, given: Token | None = None) -> Token:
    """Return the token of a message by `who`, without a signature. It rests on `given`, if any."""
    return Token("invoke", who, who, to, (), (can,), b"", now_ns, chain=given)


def _without(context: CapabilityContext, who: str) -> CapabilityContext:
    """Return the context without the anchors that name `who`. With them, every token of `who` would seem to count."""
    require = (anchor for anchor in context.anchors.require if anchor.subject != who)
    plain = CapabilityContext(context.did, ended=context.ended)
    plain.anchors = replace(context.anchors, roots=context.roots - {who}, require=tuple(require))
    return plain


def _covers(context: CapabilityContext, anchor: Token, can: str, now_ns: int) -> bool:
    return covered(anchor.capabilities, (can,)) and context.flaw(anchor, now_ns) is None
