"""Checks whether a DID may invoke a behavior on this node or another one, and explains what is missing.

The result for this node is definite. For another node it is definite only if that node issued a link in one of the
DID's token chains, because only that node knows whom else it trusts.
"""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace

from capabilities.anchor.rules.anchors import AnchorScope
from capabilities.anchor.rules.context import CapabilityContext, decide_access
from capabilities.rules.product import DMS
from capabilities.token.rules.chains import (
    allows_delegation,
    anchor_accepts_token,
    covered,
    has_issuer_in_chain,
)
from capabilities.token.rules.token_format import Token


@dataclass(frozen=True, slots=True)
class AccessCheckResult:
    """The result of an access check.

    `chain` lists the token that allows the call and its ancestors. `missing` describes the missing grant, and
    `commands` would add it; each is prefixed with where to run it. If only another node can decide, `known` and
    `allowed` are False.
    """

    allowed: bool
    why: str
    chain: tuple[Token, ...] = ()
    missing: str = ""
    commands: tuple[str, ...] = ()
    known: bool = True


def check_local_access(
    context: CapabilityContext,
    subject: str,
    capability: str,
    held: Iterable[Token],
    now_ns: int,
    *,
    sent: Iterable[Token] = (),
    option: str = "",
) -> AccessCheckResult:
    """Return whether the node of `context` lets `subject` invoke `capability`.

    `held` are the tokens that the node issued to `subject`, and `sent` the delegations that `subject` sends with its
    messages. `option` is the option with which the suggested command selects this context.
    """
    decision = decide_access(context, subject, capability, held, now_ns)
    if decision.allowed:
        chain = tuple(decision.token.iter_chain()) if decision.token else ()
        return AccessCheckResult(True, decision.why, chain)
    if subject in context.ended:
        commands = (f"here: {DMS} machines invite", f"at the site of {subject}: {DMS} machines join LINK")
        return AccessCheckResult(False, decision.why, missing="a new invitation", commands=commands)
    problems: list[str] = []
    if acceptance := next(_iter_accepting_tokens(context, subject, capability, sent, now_ns, problems), None):
        token, reason = acceptance
        return AccessCheckResult(True, reason, tuple(token.iter_chain()))
    accepted = [
        token
        for token in _list_delegating_anchors(context)
        if _is_valid_anchor_for(context, token, capability, now_ns)
    ]
    grant = f"here: {DMS} people cap grant {option}{subject} {capability}"
    delegators = dict.fromkeys(anchor.subject for anchor in accepted)
    missing = f"a token for {capability} that names {subject}, from this site or one of its roots"
    if delegators:
        missing += f", or a delegation by {' or '.join(delegators)}, whose tokens for it are accepted here"
    return AccessCheckResult(
        False,
        "; ".join(dict.fromkeys([decision.why, *problems])),
        missing=missing,
        commands=(
            grant,
            *(f"at the site of {did}: {DMS} people cap grant {subject} {capability}" for did in delegators),
        ),
    )


def _iter_accepting_tokens(
    context: CapabilityContext,
    subject: str,
    capability: str,
    sent: Iterable[Token],
    now_ns: int,
    problems: list[str],
) -> Iterator[tuple[Token, str]]:
    """Yield each require anchor and each delegation in `sent` that authorizes `subject`, with the reason."""
    self_signed_token = _build_unsigned_invocation(subject, capability, context.did, now_ns)
    for anchor in context.anchors.require:
        if (
            anchor_accepts_token(anchor, self_signed_token)
            and context.find_token_error(anchor, now_ns) is None
        ):
            yield anchor, f"a require anchor accepts tokens that {subject} signs itself"
    reduced_context = _exclude_subject_anchors(context, subject)
    for delegation in iter_usable_delegations(
        context, sent, subject, capability, context.did, now_ns, problems
    ):
        invocation = _build_unsigned_invocation(subject, capability, context.did, now_ns, delegation)
        if reduced_context.trusts(invocation):
            yield delegation, f"a delegation by {delegation.issuer}, which {subject} sends along"
        else:
            problems.append(
                f"this site trusts no issuer in the chain from {delegation.issuer} for this capability"
            )


@dataclass(frozen=True, slots=True)
class AccessRoute:
    """A token that lets somebody invoke `paths`. Without a token, they are a root."""

    token: Token | None
    paths: tuple[str, ...]


def list_access_routes(
    context: CapabilityContext,
    subject: str,
    prefixes: Sequence[str],
    held: Sequence[Token],
    sent: Sequence[Token],
    now_ns: int,
    *,
    excluded: Sequence[str] = (),
) -> list[AccessRoute]:
    """Return each independent route by which `subject` may invoke a path under `prefixes` but not under `excluded`."""
    # A chain allows the narrowest of its paths, so it is enough to try the paths that the tokens name.
    token_paths = (path for token in (*held, *sent, *context.anchors.require) for path in token.capabilities)
    candidate_paths = [
        path
        for path in sorted({*prefixes, *token_paths})
        if covered(tuple(prefixes), (path,)) and not covered(tuple(excluded), (path,))
    ]
    paths_by_token: dict[Token | None, list[str]] = {}
    reduced_context = _exclude_subject_anchors(context, subject)
    for path in candidate_paths:
        routes: list[Token | None] = [
            token for token, _ in _iter_accepting_tokens(context, subject, path, sent, now_ns, [])
        ]
        routes += [
            token for token in held if decide_access(reduced_context, subject, path, (token,), now_ns).allowed
        ]
        if subject in context.roots:
            routes.append(None)  # a root needs no token
        for route in routes:
            route_paths = paths_by_token.setdefault(route, [])
            if not covered(tuple(route_paths), (path,)):
                route_paths.append(path)
    return [AccessRoute(token, tuple(paths)) for token, paths in paths_by_token.items()]


def map_accepted_delegators(
    context: CapabilityContext, prefixes: Sequence[str], now_ns: int
) -> dict[str, list[str]]:
    """Map each DID whose delegations this node accepts to the paths under `prefixes` that it may delegate."""
    paths_by_did = {did: list(prefixes) for did in context.roots}
    for anchor in _list_delegating_anchors(context):
        paths = [path for path in anchor.capabilities if covered(tuple(prefixes), (path,))]
        paths += [path for path in prefixes if covered(anchor.capabilities, (path,))]
        if paths and context.find_token_error(anchor, now_ns) is None:
            paths_by_did[anchor.subject] = list(
                dict.fromkeys([*paths_by_did.get(anchor.subject, ()), *paths])
            )
    return paths_by_did


def check_remote_access(
    context: CapabilityContext, subject: str, capability: str, target: str, sent: Iterable[Token], now_ns: int
) -> AccessCheckResult:
    """Return whether the node `target` lets `subject` invoke `capability`, as far as the node of `context` can know.

    `sent` are the delegations that `subject` sends with its messages.
    """
    if subject == target:
        return AccessCheckResult(True, "that node itself")
    problems: list[str] = []
    usable = list(iter_usable_delegations(context, sent, subject, capability, target, now_ns, problems))
    for delegation in usable:
        if has_issuer_in_chain(delegation, target):
            return AccessCheckResult(
                True,
                f"{target} itself issued a link of the chain that goes with the message",
                tuple(delegation.iter_chain()),
            )
    if usable:
        delegators = " or ".join(dict.fromkeys(delegation.issuer for delegation in usable))
        reason = f"a delegation by {delegators} goes with the message, and only {target} knows whether it accepts that"
    else:
        reason = f"this site knows no token that gives {subject} the capability {capability} at {target}"
        if problems:
            reason += ": " + "; ".join(dict.fromkeys(problems))
    grant = (
        f"at {target}: {DMS} people cap grant {subject} {capability}, "
        f"and here: {DMS} people cap anchor --provide TOKENS"
    )
    invite = f"at {target}: {DMS} machines invite --can {capability}, and here: {DMS} machines join LINK"
    return AccessCheckResult(
        False,
        reason,
        tuple(usable[0].iter_chain()) if usable else (),
        missing=f"a delegation of {capability} to {subject} by {target}, as a provide anchor here",
        # An invitation gives its capabilities to the site that joins, so it helps only if that is `subject`.
        commands=(invite, f"or {grant}") if subject == context.did else (grant,),
        known=False,
    )


def iter_usable_delegations(
    context: CapabilityContext,
    sent: Iterable[Token],
    subject: str,
    capability: str,
    audience: str,
    now_ns: int,
    problems: list[str],
) -> Iterator[Token]:
    """Yield the delegations in `sent` that let `subject` invoke `capability` at `audience`.

    Appends to `problems` why the other delegations for this subject and audience are unusable.
    """
    for delegation in sent:
        if delegation.subject != subject or delegation.audience not in ("", audience):
            continue
        if not covered(delegation.capabilities, (capability,)):
            problems.append(
                f"the delegation by {delegation.issuer} covers only {', '.join(delegation.capabilities)}"
            )
        elif (error := context.find_token_error(delegation, now_ns)) is not None:
            problems.append(error.detail)
        elif not allows_delegation(
            delegation,
            issuer=subject,
            audience=audience,
            topics=(),
            expires_ns=now_ns,
            capabilities=(capability,),
            action="invoke",
        ):
            problems.append(
                f"the delegation by {delegation.issuer} allows no further token, not even for a message"
            )
        else:
            yield delegation


def _build_unsigned_invocation(
    subject: str, capability: str, audience: str, now_ns: int, delegation: Token | None = None
) -> Token:
    """Return an unsigned invocation token of `subject`, chained to `delegation` if one is given."""
    return Token("invoke", subject, subject, audience, (), (capability,), b"", now_ns, chain=delegation)


def _exclude_subject_anchors(context: CapabilityContext, subject: str) -> CapabilityContext:
    """Return the context without the anchors that name `subject`, which would make all its tokens look trusted."""
    require = (anchor for anchor in context.anchors.require if anchor.subject != subject)
    reduced_context = CapabilityContext(context.did, ended=context.ended, agreements=context.agreements)
    reduced_context.anchors = replace(
        context.anchors, roots=context.roots - {subject}, require=tuple(require)
    )
    return reduced_context


def _list_delegating_anchors(context: CapabilityContext) -> list[Token]:
    """Return the require anchors whose subject can let anybody in."""
    return [
        anchor
        for anchor in context.anchors.require
        if context.agreements.get_scope(anchor) is not AnchorScope.PAIR
    ]


def _is_valid_anchor_for(context: CapabilityContext, anchor: Token, capability: str, now_ns: int) -> bool:
    return covered(anchor.capabilities, (capability,)) and context.find_token_error(anchor, now_ns) is None
