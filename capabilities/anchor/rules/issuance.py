"""Tokens that a capability context issues: grants, delegations, revocations, and the tokens of a message."""

from collections import Counter
from collections.abc import Container, Iterable, Sequence
from typing import Literal

from capabilities.config.numbers import NUMBERS
from capabilities.key.rules.did import encode_did_key
from capabilities.key.rules.keys import Signer
from capabilities.token.rules.chains import allows_delegation, has_issuer_in_chain, iter_delegation_problems
from capabilities.token.rules.token_format import Token, TokenError, TokenList, issue_revocation, issue_token

SelfSign = Literal["no", "also", "only"]


class TokenIssuer:
    """The part of a context that issues tokens. Each method takes the private key of the context's DID.

    No method changes the context.
    """

    did: str

    def _list_provide_anchors(self) -> tuple[Token, ...]:
        """Return the context's provide anchors."""
        raise NotImplementedError

    def _list_shown_anchors(self, target_did: str, target_pools: Container[str]) -> list[Token]:
        """Return the provide anchors that a message shows to a site in these shared pools, or to a topic."""
        raise NotImplementedError

    def _list_consumed_tokens(self, subject: str) -> tuple[Token, ...]:
        """Return the tokens that came with messages and name `subject`."""
        raise NotImplementedError

    def _require_own_key(self, key: Signer) -> Signer:
        if encode_did_key(key.public) != self.did:
            raise TokenError(
                "bad_context",
                f"bad context: the key belongs to {encode_did_key(key.public)}, the context to {self.did}",
                hint="Sign with the key of the context.",
            )
        return key

    def grant(
        self,
        key: Signer,
        *,
        subject: str,
        capabilities: Iterable[str],
        expires_ns: int,
        action: str = "delegate",
        audience: str = "",
        topics: Iterable[str] = (),
        depth: int = 0,
    ) -> Token:
        """Return a self-signed token without a chain."""
        return issue_token(
            self._require_own_key(key),
            action=action,
            subject=subject,
            capabilities=capabilities,
            expires_ns=expires_ns,
            audience=audience,
            topics=topics,
            depth=depth,
        )

    def delegate(
        self,
        key: Signer,
        *,
        subject: str,
        capabilities: Iterable[str],
        expires_ns: int = 0,
        audience: str = "",
        topics: Iterable[str] = (),
        depth: int = 0,
        self_sign: SelfSign = "no",
        anchors: Iterable[Token] | None = None,
    ) -> tuple[Token, ...]:
        """Return a delegation to `subject` for each of `anchors` that covers everything; by default, provide anchors.

        With `expires_ns` 0, each delegation expires with its anchor. `self_sign` `no` issues only tokens that rest on
        an anchor, and raises TokenError if there is none; `also` adds a self-signed token; `only` issues that alone.
        Without capabilities, nothing is issued.
        """
        capabilities, topics = tuple(capabilities), tuple(topics)
        if not capabilities:
            return ()
        self._require_own_key(key)
        issued: list[Token] = []
        parents = tuple(self._list_provide_anchors() if anchors is None else anchors)
        if self_sign != "only":
            for anchor in parents:
                issued += self._issue_chained_token(
                    key, anchor, "delegate", subject, audience, topics, expires_ns, capabilities, depth
                )
        if self_sign != "no":
            if not expires_ns:
                raise TokenError(
                    "bad_token", "a self-signed token needs an expiry of its own", check="expiry"
                )
            issued.append(
                self.grant(
                    key,
                    subject=subject,
                    capabilities=capabilities,
                    expires_ns=expires_ns,
                    audience=audience,
                    topics=topics,
                    depth=depth,
                )
            )
        if not issued:
            reasons = [
                reason
                for anchor in parents
                for reason in iter_delegation_problems(
                    anchor,
                    issuer=self.did,
                    audience=audience,
                    topics=topics,
                    expires_ns=expires_ns,
                    capabilities=capabilities,
                )
            ]
            raise TokenError(
                "not_authorized",
                f"not authorized: no provide anchor covers {', '.join(capabilities + topics)}",
                check="provide",
                hint="A single anchor must cover everything, allow a further delegation, and expire later.",
                reasons=tuple(dict.fromkeys(reasons)),
            )
        return tuple(issued)

    def revoke(self, key: Signer, token: Token) -> Token:
        """Return the revocation of a token that this context issued."""
        return issue_revocation(self._require_own_key(key), token)

    def provide(
        self,
        key: Signer,
        *,
        target_did: str,
        own_id: str,
        target_id: str,
        expires_ns: int,
        invoke: Iterable[str],
        delegate: Iterable[str] = (),
        target_pools: Container[str] = (),
    ) -> bytes:
        """Return the encoded tokens for a direct message.

        `own_id` and `target_id` are the did:key of the two actors' ids. Invoke tokens rest on tokens that the target
        gave in earlier messages, and on provide anchors; one more is self-signed. The paths in `delegate` (for the
        reply) are delegated to the target, which cannot delegate them further.
        """
        invoke, delegate = tuple(invoke), tuple(delegate)
        if not invoke and not delegate:
            raise TokenError("not_authorized", "no capabilities", check="provide")
        if not invoke:
            raise TokenError("not_authorized", "no invocation capabilities", check="provide")
        target_tokens = [
            token for token in self._list_consumed_tokens(self.did) if has_issuer_in_chain(token, target_did)
        ]
        issued = self._issue_message_tokens(
            key,
            (*target_tokens, *self._list_shown_anchors(target_did, target_pools)),
            "invoke",
            own_id,
            target_id,
            (),
            expires_ns,
            invoke,
        )
        if delegate:
            issued.append(
                self.grant(
                    key,
                    subject=target_did,
                    capabilities=delegate,
                    expires_ns=expires_ns,
                    audience=own_id,
                    depth=1,
                )
            )
        return _encode_within_size_limit(issued, target_did)

    def provide_broadcast(
        self,
        key: Signer,
        *,
        own_id: str,
        topic: str,
        expires_ns: int,
        capabilities: Iterable[str],
        target_did: str = "",
        target_pools: Container[str] = (),
    ) -> bytes:
        """Return the encoded tokens for a broadcast on `topic`. `target_did`: the only site that gets this copy."""
        capabilities = tuple(capabilities)
        if not capabilities:
            raise TokenError("not_authorized", "no capabilities", check="provide")
        issued = self._issue_message_tokens(
            key,
            self._list_shown_anchors(target_did, target_pools),
            "broadcast",
            own_id,
            "",
            (topic,),
            expires_ns,
            capabilities,
        )
        return _encode_within_size_limit(issued, target_did)

    def _issue_message_tokens(
        self,
        key: Signer,
        parents: Iterable[Token],
        action: str,
        subject: str,
        audience: str,
        topics: tuple[str, ...],
        expires_ns: int,
        capabilities: tuple[str, ...],
    ) -> list[Token]:
        issued: list[Token] = []
        for parent in parents:
            issued += self._issue_chained_token(
                key, parent, action, subject, audience, topics, expires_ns, capabilities, 0
            )
        issued.append(
            self.grant(
                key,
                action=action,
                subject=subject,
                capabilities=capabilities,
                expires_ns=expires_ns,
                audience=audience,
                topics=topics,
            )
        )
        return issued

    def _issue_chained_token(
        self,
        key: Signer,
        parent: Token,
        action: str,
        subject: str,
        audience: str,
        topics: tuple[str, ...],
        expires_ns: int,
        capabilities: tuple[str, ...],
        depth: int,
    ) -> tuple[Token, ...]:
        """Return the token that rests on `parent`, or nothing if `parent` does not allow it."""
        expires_ns = expires_ns or min(link.expires_ns for link in parent.iter_chain())
        if not allows_delegation(
            parent,
            issuer=self.did,
            audience=audience,
            topics=topics,
            expires_ns=expires_ns,
            capabilities=capabilities,
            action=action,
        ):
            return ()
        token = issue_token(
            self._require_own_key(key),
            action=action,
            subject=subject,
            capabilities=capabilities,
            expires_ns=expires_ns,
            audience=audience,
            topics=topics,
            depth=depth,
            chain=parent,
        )
        return (token,)


def _encode_within_size_limit(tokens: Sequence[Token], target_did: str = "") -> bytes:
    """Encode as many of the tokens as a receiver reads: it ignores all of a list that is too long.

    Self-signed tokens stay first, then those that rest on the target's word. Of the others, every set of issuers gets
    one before any gets a second, because the sender does not know whom the receiver trusts.
    """
    blob = TokenList(tuple(tokens)).encode()
    excess = len(blob) - NUMBERS.consumed_tokens_max_bytes
    if excess <= 0:
        return blob
    turns: Counter[frozenset[str]] = Counter()
    ranks = {}
    for token in reversed(tokens):  # a later token may replace one that its issuer has revoked
        issuers = frozenset(token.issuers)
        turns[issuers] += 1
        ranks[token.key] = (token.chain is not None, target_did not in issuers, turns[issuers])
    kept = sorted(tokens, key=lambda token: ranks[token.key])
    while excess > 0 and kept[-1].chain is not None:
        excess -= len(kept.pop().text().encode()) + len(",")
    return TokenList(tuple(kept)).encode()
