"""A capability context: the keys and tokens that one key trusts, and the decision whether a message is allowed.

The anchors are four lists: roots, require, provide and revoke. A second store, which is not saved, holds the tokens
that came with messages, by subject. The current time is always an argument.
"""

import hashlib
from collections.abc import Callable, Container, Iterable, Iterator
from dataclasses import dataclass, field
from threading import Lock
from typing import Any

from capabilities.anchor.rules.anchors import NO_AGREEMENTS, Agreements, Anchors
from capabilities.anchor.rules.issuance import TokenIssuer
from capabilities.rules.cache import LruCache
from capabilities.token.rules.chains import (
    ChainCache,
    allows_broadcast,
    allows_invocation,
    covered,
    describe_withdrawal,
    has_issuer_in_chain,
    implies,
    verify_token,
)
from capabilities.token.rules.token_format import Token, TokenError, TokenList

# Both hold only facts that depend on a token's digest and never change, so all contexts of the process share them.
KNOWN_CHAINS = ChainCache()
_known_lists: LruCache[bytes, tuple[Token, ...]] = LruCache(512)

# Anybody can sign tokens in their own name, so the store drops its oldest tokens instead of growing.
SUBJECTS_MAX, TOKENS_PER_SUBJECT_MAX = 4096, 64

# How a reason describes a DID in `CapabilityContext.ended`.
ENDED = "which this site has ended"

TokenPredicate = Callable[[Token, str], bool]


@dataclass(frozen=True, slots=True)
class AccessDecision:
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
        agreements: Agreements = NO_AGREEMENTS,
        cache: ChainCache = KNOWN_CHAINS,
    ) -> None:
        self.did = did
        self.ended = ended
        self.agreements = agreements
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

    @property
    def parted(self) -> frozenset[str]:
        """The DIDs of the sites with which work must end: ended ones, and former members of a shared pool."""
        return self.ended | self.agreements.removed

    def add_roots(
        self,
        *,
        roots: Iterable[str] = (),
        require: Iterable[Token] = (),
        provide: Iterable[Token] = (),
        revoke: Iterable[Token] = (),
        now_ns: int,
    ) -> None:
        """Add all the anchors or none. Raises TokenError at the first invalid token."""
        self.anchors = self.anchors.with_added(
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
        self.anchors = self.anchors.with_removed(tuple(roots), tuple(require), tuple(provide), tuple(revoke))

    def list_roots(self, now_ns: int) -> Anchors:
        """Return the anchors that have not expired."""
        return self.anchors.without_expired(now_ns)

    def trusts(self, token: Token) -> bool:
        """Return whether this DID or a root issued a link of `token`, or a require anchor accepts it."""
        anchors = self.anchors
        issuers = token.issuers
        return (
            self.did in issuers
            or not self.roots.isdisjoint(issuers)
            or any(self.agreements.accepts_token(anchor, token) for anchor in anchors.require)
        )

    def consume(self, origin_did: str, blob: bytes, now_ns: int) -> tuple[Token, ...]:
        """Keep the valid tokens in `blob` whose chain has a link of the sender or of somebody whom this context trusts.

        The others are skipped without an error. Raises TokenError if the blob is too big or not a token list.
        """
        kept = self._select_accepted_tokens(origin_did, blob, now_ns)[0]
        with self._lock:
            for token in kept:
                held = self._tokens.setdefault(token.subject, {})
                held[token.key] = token
                _evict_oldest(held, TOKENS_PER_SUBJECT_MAX)
                _evict_oldest(self._tokens, SUBJECTS_MAX)
        return kept

    def require(
        self, subject_id: str, audience_id: str, capabilities: Iterable[str], now_ns: int
    ) -> tuple[str, ...]:
        """Return the keys of the chain that lets `subject_id` invoke any of `capabilities`. Raises TokenError."""
        return self._require(
            subject_id,
            tuple(capabilities),
            now_ns,
            lambda t, c: allows_invocation(t, subject_id, audience_id, c),
        )

    def require_broadcast(
        self, subject_id: str, topic: str, capabilities: Iterable[str], now_ns: int
    ) -> tuple[str, ...]:
        """Return the keys of the chain that lets `subject_id` broadcast any of `capabilities`. Raises TokenError."""
        return self._require(
            subject_id, tuple(capabilities), now_ns, lambda t, c: allows_broadcast(t, subject_id, topic, c)
        )

    def discard(self, blob: bytes) -> None:
        """Drop the kept tokens that are in `blob`."""
        try:
            tokens = _parse_tokens(blob, [])
        except TokenError:
            return
        with self._lock:
            for token in tokens:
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
                if (kept := {key: token for key, token in held.items() if self._is_valid(token, now_ns)})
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
    ) -> AccessDecision:
        """Decide on a direct message by the tokens in it and those of earlier messages, without keeping any."""
        return self._admit(
            origin_did,
            subject_id,
            tuple(capabilities),
            blob,
            now_ns,
            lambda token, path: allows_invocation(token, subject_id, audience_id, path),
        )

    def admit_broadcast(
        self,
        origin_did: str,
        subject_id: str,
        topic: str,
        capabilities: Iterable[str],
        blob: bytes,
        now_ns: int,
    ) -> AccessDecision:
        """Decide on a broadcast, as `admit` does."""
        return self._admit(
            origin_did,
            subject_id,
            tuple(capabilities),
            blob,
            now_ns,
            lambda token, path: allows_broadcast(token, subject_id, topic, path),
        )

    def _list_provide_anchors(self) -> tuple[Token, ...]:
        return self.anchors.provide

    def _list_shown_anchors(self, target_did: str, target_pools: Container[str]) -> list[Token]:
        return self.agreements.select_shown_anchors(self.anchors.provide, target_did, target_pools)

    def _list_consumed_tokens(self, subject: str) -> tuple[Token, ...]:
        with self._lock:
            return tuple(self._tokens.get(subject, {}).values())

    def _is_valid(self, token: Token, now_ns: int) -> bool:
        return self.find_token_error(token, now_ns) is None

    def _iter_usable_tokens(
        self, subject: str, capabilities: tuple[str, ...], now_ns: int, allows: TokenPredicate
    ) -> Iterator[Token]:
        """Yield the kept tokens of `subject` without invalid ones. Do not verify those that cover no capability."""
        for token in self._list_consumed_tokens(subject):
            if not any(allows(token, path) for path in capabilities) or self._is_valid(token, now_ns):
                yield token

    def find_token_error(self, token: Token, now_ns: int) -> TokenError | None:
        """Return why `token` is invalid here, whoever issued it; None if it is valid."""
        if self.ended:
            for link in token.iter_chain():
                ended_did = next((did for did in (link.subject, link.issuer) if did in self.ended), "")
                if ended_did:
                    return TokenError(
                        "not_authorized", f"the token rests on {ended_did}, {ENDED}", check="ended"
                    )
        try:
            verify_token(token, now_ns=now_ns, revoked=self.anchors.revoked, cache=self.cache)
        except TokenError as error:
            return error
        return None

    def is_withdrawn(self, token: Token) -> bool:
        """Return whether a link of `token` is revoked, waived or rests on an ended DID, even after its expiry."""
        return any(
            describe_withdrawal(link, self.anchors.revoked) or {link.issuer, link.subject} & self.ended
            for link in token.iter_chain()
        )

    def _select_accepted_tokens(
        self, origin_did: str, blob: bytes, now_ns: int
    ) -> tuple[tuple[Token, ...], list[str]]:
        """Return the tokens in `blob` that this context accepts, and the fault of each other token."""
        if not blob:
            return (), []
        problems: list[str] = []
        digest = hashlib.sha256(blob).digest()
        tokens = _known_lists.get(digest)
        is_uncached = tokens is None
        if tokens is None:
            tokens = _parse_tokens(blob, problems)
        accepted = []
        for token in tokens:
            if not (has_issuer_in_chain(token, origin_did) or self.trusts(token)):
                problems.append(f"this site trusts no issuer in the chain from {token.issuer}")
            elif (error := self.find_token_error(token, now_ns)) is not None:
                problems.append(error.detail)
            else:
                accepted.append(token)
        if is_uncached and accepted and not problems:
            _known_lists.put(digest, tokens)
        return tuple(accepted), problems

    def _find_granting_token(
        self, tokens: Iterable[Token], capabilities: tuple[str, ...], allows: TokenPredicate
    ) -> tuple[Token | None, list[str]]:
        problems: list[str] = []
        for token in tokens:
            if not any(allows(token, path) for path in capabilities):
                problems.append(f"the {token.action} token for {token.subject} does not cover it")
            elif not self.trusts(token):
                problems.append(
                    f"this site trusts no issuer in the chain from {token.issuer} for this capability"
                )
            else:
                return token, problems
        return None, problems

    def _require(
        self, subject_id: str, capabilities: tuple[str, ...], now_ns: int, allows: TokenPredicate
    ) -> tuple[str, ...]:
        token, problems = self._find_granting_token(
            self._iter_usable_tokens(subject_id, capabilities, now_ns, allows), capabilities, allows
        )
        if token is None:
            raise TokenError(
                "not_authorized",
                f"not authorized: {_describe_denial(subject_id, capabilities, problems)}",
                check="capability",
                hint=_format_hint(capabilities),
            )
        return tuple(link.key for link in token.iter_chain())

    def _admit(
        self,
        origin_did: str,
        subject_id: str,
        capabilities: tuple[str, ...],
        blob: bytes,
        now_ns: int,
        allows: TokenPredicate,
    ) -> AccessDecision:
        if ended_did := next((did for did in (subject_id, origin_did) if did in self.ended), ""):
            return AccessDecision(False, f"the sender is {ended_did}, {ENDED}")
        try:
            message_tokens, problems = self._select_accepted_tokens(origin_did, blob, now_ns)
        except TokenError as error:
            return AccessDecision(False, error.detail)
        token, search_problems = self._find_granting_token(message_tokens, capabilities, allows)
        if token is None and self._tokens:
            token, _ = self._find_granting_token(
                self._iter_usable_tokens(subject_id, capabilities, now_ns, allows), capabilities, allows
            )
        if token is None:
            return AccessDecision(
                False,
                _describe_denial(subject_id, capabilities, problems + search_problems),
                carried=message_tokens,
            )
        return _build_allowed_decision(token, message_tokens)


def decide_access(
    context: CapabilityContext,
    subject_did: str,
    capability: str,
    tokens: Iterable[Token],
    now_ns: int,
    *,
    topic: str = "",
) -> AccessDecision:
    """Decide whether `subject_did` may invoke `capability` inside this site, given the `tokens` that it holds.

    The context's own DID and its roots may do everything. Everybody else needs a valid and trusted token in their name
    that covers the capability and is not for another audience. Its action is delegate or invoke. For a broadcast on
    `topic` the action is delegate or broadcast, and the token must cover the topic and have no audience.
    """
    if subject_did == context.did:
        return AccessDecision(True, "this node itself")
    if subject_did in context.ended:
        return AccessDecision(False, f"the caller is {subject_did}, {ENDED}")
    if subject_did in context.roots:
        return AccessDecision(True, "a root of this node")
    actions = ("delegate", "broadcast" if topic else "invoke")
    audiences = ("",) if topic else ("", context.did)
    problems: list[str] = []
    for token in tokens:
        if token.subject != subject_did or token.action not in actions:
            continue
        if not any(implies(path, capability) for path in token.capabilities):
            problems.append(f"a token covers only {', '.join(token.capabilities) or 'nothing'}")
        elif topic and not covered(token.topics, (topic,)):
            problems.append(
                f"a token is for broadcasts on {', '.join(token.topics) or 'no topic'}, not {topic}"
            )
        elif token.audience not in audiences:
            problems.append(f"a token is for use at {token.audience}")
        elif (error := context.find_token_error(token, now_ns)) is not None:
            problems.append(error.detail)
        elif not context.trusts(token):
            problems.append(
                f"this site trusts no issuer in the chain from {token.issuer} for this capability"
            )
        else:
            return _build_allowed_decision(token)
    return AccessDecision(False, _describe_denial(subject_did, (capability,), problems))


def _build_allowed_decision(token: Token, carried: tuple[Token, ...] = ()) -> AccessDecision:
    keys = tuple([link.key for link in token.iter_chain()])
    return AccessDecision(True, f"a token of {token.issuer}", keys, token, carried)


def _parse_tokens(blob: bytes, problems: list[str]) -> tuple[Token, ...]:
    """Return the well-formed tokens of `blob`, and add the faults of the others to `problems`."""
    token_list, errors = TokenList.parse_leniently(blob)
    problems.extend(error.detail for error in errors)
    return token_list.tokens


def _evict_oldest(store: dict[str, Any], max_size: int) -> None:
    if len(store) > max_size:
        del store[next(iter(store))]


def _format_hint(capabilities: tuple[str, ...]) -> str:
    return f"Get a token for {' or '.join(capabilities)} from this site or from somebody whom it trusts."


def _describe_denial(subject: str, capabilities: tuple[str, ...], problems: list[str]) -> str:
    needed = " or ".join(capabilities) or "an empty list of capabilities"
    reason = f"{subject} holds no token for {needed} that is valid here"
    return f"{reason}: {'; '.join(dict.fromkeys(problems))}" if problems else reason
