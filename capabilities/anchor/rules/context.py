"""A capability context: the keys and tokens that one key trusts, and the decision whether a message is allowed.

The anchors are four lists: roots, require, provide and revoke. A second store, which is not saved, holds the tokens
that came with messages, by subject. The current time is always an argument.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field
from threading import Lock
from typing import Any

from capabilities.anchor.rules.anchors import Anchors
from capabilities.anchor.rules.issuance import TokenIssuer
from capabilities.rules.cache import Recent
from capabilities.token.rules.chains import (
    ChainCache,
    allow_action,
    allow_broadcast,
    allow_invocation,
    anchored,
    covered,
    implies,
    verify,
)
from capabilities.token.rules.token_format import Token, TokenFault, TokenList

# Both hold only facts that depend on a token's digest and never change, so all contexts of the process share them.
KNOWN_CHAINS = ChainCache()
_known_lists: Recent[bytes, tuple[Token, ...]] = Recent(512)

# Anybody can sign tokens in their own name, so the store drops its oldest tokens instead of growing.
SUBJECTS_MAX, TOKENS_PER_SUBJECT_MAX = 4096, 64

# How a reason describes a DID in `CapabilityContext.ended`.
ENDED = "which this site has ended"

Allows = Callable[[Token, str], bool]


@dataclass(frozen=True, slots=True)
class Decision:
    """Whether something is allowed, the reason as a sentence, and the token that allows it, if any.

    `token_keys` are the keys of that token's whole chain, from the token itself to its root. `carried` are all valid
    tokens of a message, trusted or not.
    """

    allowed: bool
    why: str
    token_keys: tuple[str, ...] = ()
    token: Token | None = field(default=None, compare=False, repr=False)
    carried: tuple[Token, ...] = field(default=(), compare=False, repr=False)


class CapabilityContext(TokenIssuer):
    """The context of one DID. `require` and `provide` are tokens; `revoked` are keys or revocations.

    DIDs in `ended` have no rights here, whatever tokens they hold or send. The same applies to everybody whose rights
    rest on them.
    """

    def __init__(
        self,
        did: str,
        roots: Iterable[str] = (),
        require: Iterable[Token] = (),
        provide: Iterable[Token] = (),
        revoked: Iterable[str | Token] = (),
        *,
        ended: frozenset[str] = frozenset(),
        cache: ChainCache = KNOWN_CHAINS,
    ) -> None:
        self.did = did
        self.ended = ended
        self.cache = cache
        self.anchors = Anchors(
            frozenset(roots),
            tuple(require),
            tuple(provide),
            {entry if isinstance(entry, str) else entry.key: entry for entry in revoked},
        )
        self._tokens: dict[str, dict[str, Token]] = {}
        self._lock = Lock()

    @property
    def roots(self) -> frozenset[str]:
        """The DIDs that may do everything."""
        return self.anchors.roots - self.ended if self.ended else self.anchors.roots

    def add_roots(
        self,
        *,
        roots: Iterable[str] = (),
        require: Iterable[Token] = (),
        provide: Iterable[Token] = (),
        revoke: Iterable[Token] = (),
        now_ns: int,
    ) -> None:
        """Add all the anchors or none. Raises TokenFault at the first invalid token."""
        self.anchors = self.anchors.added(
            tuple(roots), tuple(require), tuple(provide), tuple(revoke), now_ns, self.cache
        )

    def remove_roots(
        self,
        *,
        roots: Iterable[str] = (),
        require: Iterable[Token] = (),
        provide: Iterable[Token] = (),
        revoke: Iterable[Token | str] = (),
    ) -> None:
        """Remove anchors: roots by DID, tokens and revocations by key."""
        self.anchors = self.anchors.removed(tuple(roots), tuple(require), tuple(provide), tuple(revoke))

    def list_roots(self, now_ns: int) -> Anchors:
        """Return the anchors that have not expired."""
        return self.anchors.unexpired(now_ns)

    def trusts(self, token: Token) -> bool:
        """Return whether this DID or a root issued a link of `token`, or a require anchor accepts it."""
        anchors = self.anchors
        issuers = token.issuers
        return (
            self.did in issuers
            or not self.roots.isdisjoint(issuers)
            or any(allow_action(anchor, token) for anchor in anchors.require)
        )

    def consume(self, origin_did: str, blob: bytes, now_ns: int) -> tuple[Token, ...]:
        """Keep the valid tokens in `blob` whose chain has a link of the sender or of somebody whom this context trusts.

        The others are skipped without an error. Raises TokenFault if the blob is too big or not a token list.
        """
        kept = self._accepted(origin_did, blob, now_ns)[0]
        with self._lock:
            for token in kept:
                held = self._tokens.setdefault(token.subject, {})
                held[token.key] = token
                _bounded(held, TOKENS_PER_SUBJECT_MAX)
                _bounded(self._tokens, SUBJECTS_MAX)
        return kept

    def require(
        self, subject_id: str, audience_id: str, capabilities: Iterable[str], now_ns: int
    ) -> tuple[str, ...]:
        """Return the keys of the chain that lets `subject_id` invoke any of `capabilities`. Raises TokenFault."""
        return self._require(
            subject_id,
            tuple(capabilities),
            now_ns,
            lambda t, c: allow_invocation(t, subject_id, audience_id, c),
        )

    def require_broadcast(
        self, subject_id: str, topic: str, capabilities: Iterable[str], now_ns: int
    ) -> tuple[str, ...]:
        """Return the keys of the chain that lets `subject_id` broadcast any of `capabilities`. Raises TokenFault."""
        return self._require(
            subject_id, tuple(capabilities), now_ns, lambda t, c: allow_broadcast(t, subject_id, topic, c)
        )

    def discard(self, blob: bytes) -> None:
        """Drop the kept tokens that are in `blob`."""
        try:
            listed = _parsed(blob, [])
        except TokenFault:
            return
        with self._lock:
            for token in listed:
                held = self._tokens.get(token.subject)
                if held is not None and held.pop(token.key, None) is not None and not held:
                    del self._tokens[token.subject]

    def sweep(self, now_ns: int) -> int:
        """Drop the kept tokens that have expired or been revoked; return their number."""
        with self._lock:
            before = sum(map(len, self._tokens.values()))
            self._tokens = {
                subject: kept
                for subject, held in self._tokens.items()
                if (kept := {key: token for key, token in held.items() if self._counts(token, now_ns)})
            }
            return before - sum(map(len, self._tokens.values()))

    def admit(
        self,
        origin_did: str,
        subject_id: str,
        audience_id: str,
        capabilities: Iterable[str],
        blob: bytes,
        now_ns: int,
    ) -> Decision:
        """Decide on a direct message by the tokens in it and those of earlier messages, without keeping any."""
        return self._admit(
            origin_did,
            subject_id,
            tuple(capabilities),
            blob,
            now_ns,
            lambda token, path: allow_invocation(token, subject_id, audience_id, path),
        )

    def admit_broadcast(
        self,
        origin_did: str,
        subject_id: str,
        topic: str,
        capabilities: Iterable[str],
        blob: bytes,
        now_ns: int,
    ) -> Decision:
        """Decide on a broadcast, as `admit` does."""
        return self._admit(
            origin_did,
            subject_id,
            tuple(capabilities),
            blob,
            now_ns,
            lambda token, path: allow_broadcast(token, subject_id, topic, path),
        )

    def _provided(self) -> tuple[Token, ...]:
        return self.anchors.provide

    def _consumed_for(self, subject: str) -> tuple[Token, ...]:
        with self._lock:
            return tuple(self._tokens.get(subject, {}).values())

    def _counts(self, token: Token, now_ns: int) -> bool:
        return self.flaw(token, now_ns) is None

    def _usable(
        self, subject: str, capabilities: tuple[str, ...], now_ns: int, allows: Allows
    ) -> Iterator[Token]:
        """Yield the kept tokens of `subject` without invalid ones. Do not verify those that cover no capability."""
        for token in self._consumed_for(subject):
            if not any(allows(token, path) for path in capabilities) or self._counts(token, now_ns):
                yield token

    def flaw(self, token: Token, now_ns: int) -> TokenFault | None:
        """Return why `token` is invalid here, whoever issued it; None if it is valid."""
        if self.ended:
            for link in token.links():
                gone = next((did for did in (link.subject, link.issuer) if did in self.ended), "")
                if gone:
                    return TokenFault("not_authorized", f"the token rests on {gone}, {ENDED}", check="ended")
        try:
            verify(token, now_ns=now_ns, revoked=self.anchors.revoked, cache=self.cache)
        except TokenFault as fault:
            return fault
        return None

    def _accepted(self, origin_did: str, blob: bytes, now_ns: int) -> tuple[tuple[Token, ...], list[str]]:
        """Return the tokens in `blob` that this context accepts, and the fault of each other token."""
        if not blob:
            return (), []
        flaws: list[str] = []
        digest = hashlib.sha256(blob).digest()
        listed = _known_lists.get(digest)
        fresh = listed is None
        if listed is None:
            listed = _parsed(blob, flaws)
        kept = []
        for token in listed:
            if not (anchored(token, origin_did) or self.trusts(token)):
                flaws.append(f"this node trusts no issuer in the chain from {token.issuer}")
            elif (flaw := self.flaw(token, now_ns)) is not None:
                flaws.append(flaw.detail)
            else:
                kept.append(token)
        if fresh and kept and not flaws:
            _known_lists.put(digest, listed)
        return tuple(kept), flaws

    def _search(
        self, tokens: Iterable[Token], capabilities: tuple[str, ...], allows: Allows
    ) -> tuple[Token | None, list[str]]:
        flaws: list[str] = []
        for token in tokens:
            if not any(allows(token, path) for path in capabilities):
                flaws.append(f"the {token.action} token for {token.subject} does not cover it")
            elif not self.trusts(token):
                flaws.append(
                    f"this node trusts no issuer in the chain from {token.issuer} for this capability"
                )
            else:
                return token, flaws
        return None, flaws

    def _require(
        self, subject_id: str, capabilities: tuple[str, ...], now_ns: int, allows: Allows
    ) -> tuple[str, ...]:
        found, flaws = self._search(
            self._usable(subject_id, capabilities, now_ns, allows), capabilities, allows
        )
        if found is None:
            raise TokenFault(
                "not_authorized",
                f"not authorized: {_why_not(subject_id, capabilities, flaws)}",
                check="capability",
                hint=_hint(capabilities),
            )
        return tuple(link.key for link in found.links())

    def _admit(
        self,
        origin_did: str,
        subject_id: str,
        capabilities: tuple[str, ...],
        blob: bytes,
        now_ns: int,
        allows: Allows,
    ) -> Decision:
        if gone := next((did for did in (subject_id, origin_did) if did in self.ended), ""):
            return Decision(False, f"the sender is {gone}, {ENDED}")
        try:
            brought, flaws = self._accepted(origin_did, blob, now_ns)
        except TokenFault as fault:
            return Decision(False, fault.detail)
        found, more = self._search(brought, capabilities, allows)
        if found is None and self._tokens:
            found, _ = self._search(
                self._usable(subject_id, capabilities, now_ns, allows), capabilities, allows
            )
        if found is None:
            return Decision(False, _why_not(subject_id, capabilities, flaws + more), carried=brought)
        return _resting_on(found, brought)


def permits(
    context: CapabilityContext,
    subject_did: str,
    capability: str,
    tokens: Iterable[Token],
    now_ns: int,
    *,
    topic: str = "",
) -> Decision:
    """Decide whether `subject_did` may invoke `capability` inside this site, given the `tokens` that it holds.

    The context's own DID and its roots may do everything. Everybody else needs a valid and trusted token in their name
    that covers the capability and is not for another audience. Its action is delegate or invoke. For a broadcast on
    `topic` the action is delegate or broadcast, and the token must cover the topic and have no audience.
    """
    if subject_did == context.did:
        return Decision(True, "this node itself")
    if subject_did in context.ended:
        return Decision(False, f"the caller is {subject_did}, {ENDED}")
    if subject_did in context.roots:
        return Decision(True, "a root of this node")
    actions = ("delegate", "broadcast" if topic else "invoke")
    audiences = ("",) if topic else ("", context.did)
    flaws: list[str] = []
    for token in tokens:
        if token.subject != subject_did or token.action not in actions:
            continue
        if not any(implies(path, capability) for path in token.capabilities):
            flaws.append(f"a token covers only {', '.join(token.capabilities) or 'nothing'}")
        elif topic and not covered(token.topics, (topic,)):
            flaws.append(f"a token is for broadcasts on {', '.join(token.topics) or 'no topic'}, not {topic}")
        elif token.audience not in audiences:
            flaws.append(f"a token is for use at {token.audience}")
        elif (flaw := context.flaw(token, now_ns)) is not None:
            flaws.append(flaw.detail)
        elif not context.trusts(token):
            flaws.append(f"this node trusts no issuer in the chain from {token.issuer} for this capability")
        else:
            return _resting_on(token)
    return Decision(False, _why_not(subject_did, (capability,), flaws))


def _resting_on(token: Token, carried: tuple[Token, ...] = ()) -> Decision:
    keys = tuple([link.key for link in token.links()])
    return Decision(True, f"a token of {token.issuer}", keys, token, carried)


def _parsed(blob: bytes, flaws: list[str]) -> tuple[Token, ...]:
    """Return the well-formed tokens of `blob`, and add the faults of the others to `flaws`."""
    listed, faults = TokenList.salvage(blob)
    flaws.extend(fault.detail for fault in faults)
    return listed.tokens


def _bounded(store: dict[str, Any], most: int) -> None:
    if len(store) > most:
        del store[next(iter(store))]


def _hint(capabilities: tuple[str, ...]) -> str:
    return f"Get a token for {' or '.join(capabilities)} from this node or from somebody whom it trusts."


def _why_not(subject: str, capabilities: tuple[str, ...], flaws: list[str]) -> str:
    needed = " or ".join(capabilities) or "an empty list of capabilities"
    why = f"{subject} holds no token for {needed} that is valid here"
    return f"{why}: {'; '.join(dict.fromkeys(flaws))}" if flaws else why
