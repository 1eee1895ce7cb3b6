"""The anchors of a capability context as one immutable value, and how agreements between sites limit them.

An ordinary anchor reaches everybody to whom its subject delegates. The anchor of an agreement must not, or a friend
could lend this machine to strangers.
"""

from collections.abc import Container, Iterable, Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Any

from capabilities.key.rules.did import validate_did
from capabilities.rules.gojson import read_json_fields
from capabilities.rules.refusal import Refusal
from capabilities.token.rules.chains import (
    ChainCache,
    anchor_accepts_token,
    describe_withdrawal,
    subsumes,
    verify_token,
)
from capabilities.token.rules.token_format import (
    Token,
    TokenError,
    TokenList,
    build_bad_token_error,
    build_did_object,
    parse_did_object,
)

_CONTEXT_FILE_FIELDS = frozenset({"did", "roots", "require", "provide", "revoke"})


@dataclass(frozen=True, slots=True)
class Anchors:
    """The anchors of a context. `revoked` maps the key of a revoked token to its revocation, or to the key alone."""

    roots: frozenset[str] = frozenset()
    require: tuple[Token, ...] = ()
    provide: tuple[Token, ...] = ()
    revoked: Mapping[str, str | Token] = field(default_factory=dict)

    def with_added(
        self,
        roots: tuple[str, ...],
        require: tuple[Token, ...],
        provide: tuple[Token, ...],
        revoke: tuple[Token, ...],
        now_ns: int,
        cache: ChainCache,
        other_revocations: Mapping[str, str | Token] | None = None,
    ) -> Anchors:
        """Return these anchors with the new ones, without those that are no longer valid. Raises TokenError.

        `other_revocations` holds revocations besides those of these anchors.
        """
        for did in roots:
            if not validate_did(did):
                raise TokenError("bad_token", "an empty DID cannot be a root", check="root")
        for token in revoke:
            if token.action != "revoke":
                raise TokenError(
                    "bad_token", f"verify token: {token.key} is a {token.action} token, not a revocation"
                )
            _verify_anchor(token, now_ns, (), cache)
        revoked = {**self.revoked, **{token.key: token for token in revoke}}
        all_revoked = {**(other_revocations or {}), **revoked}
        for token in (*require, *provide):
            if token.action != "delegate":
                raise TokenError(
                    "bad_token",
                    f"verify token: an anchor must be a delegate token, and {token.key} is a {token.action} token",
                )
            _verify_anchor(token, now_ns, all_revoked, cache)

        def keep_valid(tokens: tuple[Token, ...]) -> tuple[Token, ...]:
            return tuple(token for token in tokens if _is_valid_anchor(token, now_ns, all_revoked, cache))

        return Anchors(
            self.roots | set(roots),
            keep_valid(_merge_tokens(self.require, require)),
            keep_valid(_merge_tokens(self.provide, provide)),
            revoked,
        )

    def with_removed(
        self,
        roots: tuple[str, ...],
        require: tuple[Token, ...],
        provide: tuple[Token, ...],
        revoke: tuple[Token | str, ...],
    ) -> Anchors:
        """Return these anchors without the given ones."""
        keys = {entry if isinstance(entry, str) else entry.key for entry in revoke}
        return Anchors(
            self.roots - set(roots),
            _exclude_tokens(self.require, require),
            _exclude_tokens(self.provide, provide),
            {key: entry for key, entry in self.revoked.items() if key not in keys},
        )

    def without_keys(self, keys: Container[str]) -> Anchors:
        """Return these anchors without the require and provide tokens that have one of the keys."""
        require, provide = (
            tuple(token for token in tokens if token.key not in keys)
            for tokens in (self.require, self.provide)
        )
        return Anchors(self.roots, require, provide, self.revoked)

    def without_expired(self, now_ns: int) -> Anchors:
        """Return these anchors without the tokens that have expired."""
        return Anchors(
            self.roots,
            tuple(token for token in self.require if _is_unexpired(token, now_ns)),
            tuple(token for token in self.provide if _is_unexpired(token, now_ns)),
            {
                key: entry
                for key, entry in self.revoked.items()
                if isinstance(entry, str) or entry.expires_ns >= now_ns
            },
        )

    def without_revoked(self, revoked: Container[str]) -> Anchors:
        """Return these anchors without those that have a revoked token in their chain: they give no rights."""
        require, provide = (
            tuple(
                token
                for token in tokens
                if not any(describe_withdrawal(link, revoked) for link in token.iter_chain())
            )
            for tokens in (self.require, self.provide)
        )
        return Anchors(self.roots, require, provide, self.revoked)

    def document(self, did: str) -> dict[str, Any]:
        """Return the context as a `.cap` file stores it: without revocations of which only the key is known."""
        revocations = tuple(entry for entry in self.revoked.values() if isinstance(entry, Token))
        return {
            "did": build_did_object(did),
            "roots": [build_did_object(root) for root in sorted(self.roots)],
            "require": TokenList(self.require).document(),
            "provide": TokenList(self.provide).document(),
            "revoke": TokenList(revocations).document(),
        }


def parse_context(document: Any, now_ns: int) -> tuple[str, Anchors]:
    """Return the DID and the unexpired anchors of a saved context. Raises TokenError for a malformed one.

    Member names may be in upper or lower case, and lists may be missing, because older files differ in both.
    """
    try:
        saved = read_json_fields(document, _CONTEXT_FILE_FIELDS, "context")
        roots = saved.get("roots") or []
        if type(roots) is not list:
            raise build_bad_token_error("roots is not a list")
        did = parse_did_object(saved.get("did"), "did")
        trusted = frozenset(filter(None, (parse_did_object(root, "roots") for root in roots)))
        lists = {
            name: TokenList.from_document(saved.get(name)).tokens for name in ("require", "provide", "revoke")
        }
    except TokenError:
        raise
    except Refusal as error:
        raise build_bad_token_error(error.detail, error.hint) from None
    revoked: dict[str, str | Token] = {token.key: token for token in lists["revoke"]}
    return did, Anchors(trusted, lists["require"], lists["provide"], revoked).without_expired(now_ns)


def _is_unexpired(token: Token, now_ns: int) -> bool:
    return all(link.expires_ns >= now_ns for link in token.iter_chain())


def _verify_anchor(token: Token, now_ns: int, revoked: Iterable[str], cache: ChainCache) -> None:
    try:
        verify_token(token, now_ns=now_ns, revoked=frozenset(revoked), cache=cache)
    except TokenError as error:
        raise TokenError(
            error.code, f"verify token: {error.detail}", check=error.check, hint=error.hint
        ) from None


def _is_valid_anchor(token: Token, now_ns: int, revoked: Iterable[str], cache: ChainCache) -> bool:
    try:
        _verify_anchor(token, now_ns, revoked, cache)
    except TokenError:
        return False
    return True


def _merge_tokens(held: tuple[Token, ...], fresh: tuple[Token, ...]) -> tuple[Token, ...]:
    """Return the tokens of both lists, without those that another one covers."""
    kept: list[Token] = []
    for token in (*held, *fresh):
        if any(subsumes(other, token) for other in kept):
            continue
        kept = [other for other in kept if not subsumes(token, other)] + [token]
    return tuple(kept)


def _exclude_tokens(tokens: tuple[Token, ...], excluded: tuple[Token, ...]) -> tuple[Token, ...]:
    keys = {token.key for token in excluded}
    return tuple(token for token in tokens if token.key not in keys)


class AnchorScope(StrEnum):
    """The sites that a require or provide anchor concerns."""

    # Its subject, and everybody to whom the subject delegates.
    ANY = ""
    # Only the two sites of an agreement.
    PAIR = "pair"
    # The members of a shared pool.
    POOL = "pool"


@dataclass(frozen=True, slots=True)
class Agreements:
    """The scopes of a site's anchors by token key, and the exceptions to them.

    `admitted` holds the pairs (guest, partner) in which a guest may use what its partner's agreement with this site
    grants. `removed` holds the DIDs of the sites that shared a pool with this one, and no longer do.
    """

    scopes: Mapping[str, AnchorScope] = field(default_factory=dict)
    admitted: frozenset[tuple[str, str]] = frozenset()
    removed: frozenset[str] = frozenset()

    def get_scope(self, anchor: Token) -> AnchorScope:
        """Return the scope of a require or provide anchor."""
        return self.scopes.get(anchor.key, AnchorScope.ANY)

    def accepts_token(self, anchor: Token, token: Token) -> bool:
        """Return whether a require anchor accepts `token`, within the anchor's scope."""
        if not anchor_accepts_token(anchor, token):
            return False
        is_partner_or_guest = (
            token.issuer == anchor.subject or (token.issuer, anchor.subject) in self.admitted
        )
        return is_partner_or_guest or self.get_scope(anchor) is not AnchorScope.PAIR

    def select_shown_anchors(
        self, provide: Iterable[Token], target_did: str, target_pools: Container[str]
    ) -> list[Token]:
        """Return the provide anchors that a message may show to a site, which is a member of `target_pools`.

        A token names its issuers, so it would tell any other receiver with whom this site pools. Without a target, the
        message goes to a topic of libp2p, where members of each pool may listen.
        """

        def is_shown(anchor: Token) -> bool:
            match self.get_scope(anchor):
                case AnchorScope.PAIR:
                    return anchor.issuer == target_did
                case AnchorScope.POOL:
                    *_, root = anchor.iter_chain()
                    return not target_did or root.issuer in target_pools
            return True

        return [anchor for anchor in provide if is_shown(anchor)]


NO_AGREEMENTS = Agreements()
