"""Verification of token chains, and decisions about what a token allows."""

from collections.abc import Container, Iterable, Iterator

from capabilities.config.numbers import NUMBERS
from capabilities.key.rules.did import InvalidDidError, decode_did_key
from capabilities.key.rules.keys import KeyType, PublicKey
from capabilities.rules.cache import LruCache
from capabilities.rules.refusal import Reason
from capabilities.rules.times import ns_to_datetime
from capabilities.token.rules.token_format import Token, TokenError


def implies(capability: str, other: str) -> bool:
    """Return whether `capability` includes `other`. The same rule applies to topics.

    A path includes itself and everything below it, and `/` includes everything.
    """
    return bool(capability) and (
        capability == other or capability == "/" or other.startswith(capability + "/")
    )


def covered(paths: tuple[str, ...], wanted: Iterable[str]) -> bool:
    """Return whether each of `wanted` is implied by one of `paths`."""
    for wanted_path in wanted:
        for path in paths:
            if implies(path, wanted_path):
                break
        else:
            return False
    return True


def describe_withdrawal(token: Token, revoked: Container[str]) -> str:
    """Describe whether the keys in `revoked` revoke or waive the token; return an empty string if neither."""
    if token.key in revoked:
        return "revoked"
    return "given up by its holder" if token.waiver_key in revoked else ""


class ChainCache:
    """The digests of tokens whose signatures and links are valid; the least recently used are dropped.

    The cache holds only facts that never change. Expiry, depth and revocation are checked every time, so a revocation
    takes effect at once. Threads may share the cache.
    """

    def __init__(self, size: int = 16_384) -> None:
        self._verified: LruCache[bytes, bool] = LruCache(size)

    def __len__(self) -> int:
        return len(self._verified)

    def is_verified(self, digest: bytes) -> bool:
        """Return whether the token with this digest is known to be valid."""
        return self._verified.get(digest) is not None

    def add(self, digest: bytes) -> None:
        """Add the digest of a valid token."""
        self._verified.put(digest, True)

    def clear(self) -> None:
        """Remove all digests."""
        self._verified.clear()


def _build_denial_error(check: str, detail: str, hint: str = "") -> TokenError:
    return TokenError("not_authorized", f"not authorized: {detail}", check=check, hint=hint)


def verify_token(
    token: Token, *, now_ns: int, revoked: Container[str] = (), cache: ChainCache | None = None
) -> None:
    """Check `token` and its whole chain at the time `now_ns`. Raises TokenError that names the failed check.

    `revoked` holds the keys of revoked tokens. Whether somebody trusts the chain is decided by a context, not here.
    """
    links = tuple(token.iter_chain())
    for link in links:
        if link.expires_ns < now_ns:
            raise TokenError(
                "capability_expired",
                f"capability expired: token of {link.issuer} for {link.subject} at {link.expires_ns} ns, "
                f"and the time here is {now_ns} ns",
                check="expired",
                hint="Ask its issuer for a new one, or set the clock.",
            )
    if token.action == "revoke":
        links = (token,)
    else:
        for position, link in enumerate(links):
            if link.depth and position > link.depth:
                raise _build_denial_error(
                    "depth",
                    f"max token depth exceeded: {link.issuer} allows {link.depth} more links, not {position}",
                )
            if withdrawal := describe_withdrawal(link, revoked):
                raise _build_denial_error(
                    "revoked", f"the token {link.key} is {withdrawal}", "Ask its issuer for a new one."
                )
    # A digest covers the whole chain behind a link, so the first cached link ends the search.
    unverified = []
    for link in links:
        if cache is not None and cache.is_verified(link.digest):
            break
        unverified.append(link)
    for link in unverified:
        if link.action != "revoke" and link.chain is not None:
            validate_chain_link(link, link.chain)
    if unverified:
        # Check the whole chain, and not only the uncached links: the result must not depend on the cache.
        _validate_wallet_signed_size(links)
    # Start at the root, so that a link is cached only after all its ancestors have been verified.
    for link in reversed(unverified):
        verify_token_signature(link)
        if cache is not None:
            cache.add(link.digest)


def verify_token_signature(token: Token) -> None:
    """Check the issuer's signature of the token. Raises TokenError."""
    key = _decode_issuer_key(token)
    if key.type is KeyType.Eth:
        _validate_wallet_signed_size((token,))
    if not key.verify(token.signed_bytes(), token.signature):
        raise _build_denial_error(
            "signature", f"signature verification failed on the token of {token.issuer}"
        )


def _decode_issuer_key(token: Token) -> PublicKey:
    try:
        return decode_did_key(token.issuer)
    except InvalidDidError as error:
        raise _build_denial_error(
            "issuer", f"{token.issuer} holds no key to check the signature: {error.detail}"
        ) from None


def _validate_wallet_signed_size(links: Iterable[Token]) -> None:
    """Refuse chains in which Ethereum keys signed too many bytes: their hash is slow, and unknown sites send them."""
    signed = (len(link.signed_bytes()) for link in links if _decode_issuer_key(link).type is KeyType.Eth)
    if (size := sum(signed)) > NUMBERS.token_wallet_max_bytes:
        raise _build_denial_error(
            "size",
            f"Ethereum keys signed {size} bytes of the chain, {NUMBERS.token_wallet_max_bytes} are allowed",
            "Use fewer paths, or a shorter chain.",
        )


def validate_chain_link(child: Token, parent: Token) -> None:
    """Raise TokenError unless `child` is issued by the subject of `parent`, within its rights and lifetime."""
    if parent.action != "delegate":
        raise _build_denial_error(
            "chain_action", f"a chain must consist of delegations, and this one has an `{parent.action}`"
        )
    if parent.expires_ns < child.expires_ns:
        raise _build_denial_error("chain_expiry", "a token expires after the delegation on which it rests")
    if child.issuer != parent.subject:
        raise _build_denial_error(
            "chain_issuer", f"{child.issuer} delegates a token that was given to {parent.subject}"
        )
    if parent.audience and parent.audience != child.audience:
        raise _build_denial_error("chain_audience", f"the audience {parent.audience} may not be changed")
    for topic in child.topics:
        if not covered(parent.topics, (topic,)):
            raise _build_denial_error("chain_topic", f"the delegation does not cover the topic {topic}")
    for capability in child.capabilities:
        if not covered(parent.capabilities, (capability,)):
            raise _build_denial_error("chain_capability", f"the delegation does not cover {capability}")


def has_issuer_in_chain(token: Token, did: str) -> bool:
    """Return whether `did` issued a link of the chain."""
    return did in token.issuers


def is_root_issuer(token: Token, did: str) -> bool:
    """Return whether `did` issued the root of the chain."""
    *_, root = token.iter_chain()
    return root.issuer == did


def _matches_audience(token: Token, audience: str) -> bool:
    return not token.audience or token.audience == audience


def allows_invocation(token: Token, subject: str, audience: str, capability: str) -> bool:
    """Return whether `token` lets `subject` invoke `capability` at `audience`."""
    return (
        token.action == "invoke"
        and token.subject == subject
        and _matches_audience(token, audience)
        and covered(token.capabilities, (capability,))
    )


def allows_broadcast(token: Token, subject: str, topic: str, capability: str) -> bool:
    """Return whether `token` lets `subject` broadcast `capability` on `topic`."""
    return (
        token.action == "broadcast"
        and token.subject == subject
        and not token.audience
        and covered(token.topics, (topic,))
        and covered(token.capabilities, (capability,))
    )


def allows_delegation(
    token: Token,
    *,
    issuer: str,
    audience: str,
    topics: Iterable[str],
    expires_ns: int,
    capabilities: Iterable[str],
    action: str = "delegate",
) -> bool:
    """Return whether `issuer` can issue a token with `action` that is chained to `token`."""
    problems = iter_delegation_problems(
        token,
        issuer=issuer,
        audience=audience,
        topics=topics,
        expires_ns=expires_ns,
        capabilities=capabilities,
        action=action,
    )
    return next(problems, None) is None


def iter_delegation_problems(
    token: Token,
    *,
    issuer: str,
    audience: str,
    topics: Iterable[str],
    expires_ns: int,
    capabilities: Iterable[str],
    action: str = "delegate",
) -> Iterator[Reason]:
    """Yield each reason why `issuer` cannot chain a token with `action` to `token`, with the offending field.

    A delegation needs a remaining depth of two links: itself, and a token that uses it. Other actions need one.
    """
    if token.action != "delegate" or token.subject != issuer:
        yield Reason("chain_issuer", f"the token is not a delegation to {issuer}", "Anchor")
    if not _matches_audience(token, audience):
        yield Reason("chain_audience", f"the token is only for use at {token.audience}", "Audience")
    links_needed = 2 if action == "delegate" else 1
    if any(
        link.depth and position + links_needed > link.depth
        for position, link in enumerate(token.iter_chain())
    ):
        yield Reason("depth", "the token may not be delegated any further", "Anchor")
    chain_expires_ns = min(link.expires_ns for link in token.iter_chain())
    if chain_expires_ns < expires_ns:
        message = f"the token ends on {ns_to_datetime(chain_expires_ns):%Y-%m-%d %H:%M} UTC, before the requested end"
        yield Reason("chain_expiry", message, "LifetimeSeconds")
    for topic in topics:
        if not covered(token.topics, (topic,)):
            yield Reason("chain_topic", f"the token does not cover the topic {topic}", "Topics")
    for path in capabilities:
        if not covered(token.capabilities, (path,)):
            yield Reason("chain_capability", f"the token does not cover {path}", "Capabilities")


def anchor_accepts_token(require: Token, token: Token) -> bool:
    """Return whether the require anchor `require` accepts `token`.

    The anchor's subject must have issued a link of the chain. The position of the deepest such link, with the token
    itself at 0, may not exceed the anchor's depth.
    """
    if require.action != "delegate" or require.subject not in token.issuers:
        return False
    for link in require.iter_chain():
        if link.expires_ns < token.expires_ns:
            return False
    if require.depth:
        positions = [
            position for position, link in enumerate(token.iter_chain()) if link.issuer == require.subject
        ]
        if positions[-1] > require.depth:
            return False
    if require.audience and require.audience != token.audience:
        return False
    return covered(require.topics, token.topics) and covered(require.capabilities, token.capabilities)


def subsumes(token: Token, other: Token) -> bool:
    """Return whether `token` makes `other` redundant: same parties, and at least the same rights and lifetime."""
    return (
        (token.action, token.issuer, token.subject) == (other.action, other.issuer, other.subject)
        and token.audience == other.audience
        and token.expires_ns >= other.expires_ns
        and (not token.depth or 0 < other.depth <= token.depth)
        and token.chain == other.chain
        and covered(token.topics, other.topics)
        and covered(token.capabilities, other.capabilities)
    )
