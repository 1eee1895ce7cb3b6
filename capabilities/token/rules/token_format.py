"""The format of a capability token: parsing, the exact signed bytes, issuing, and lists of tokens.

`capabilities.token.rules.chains` decides whether a token is valid. `capabilities.token.rules.tokens` exports both.
"""

from __future__ import annotations

import hashlib
import secrets
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field, replace
from functools import lru_cache
from typing import Any, TypedDict

from capabilities.key.rules.did import check as check_did
from capabilities.key.rules.did import did_of
from capabilities.key.rules.keys import Signer
from capabilities.rules.gojson import (
    UINT64_MAX,
    JsonFault,
    bytes_of,
    loads,
    members,
    quote,
    quote_bytes,
    text_of,
    texts_of,
    uint64_of,
)
from capabilities.rules.numbers import NUMBERS
from capabilities.rules.refusal import Reason, Refusal

ACTIONS = frozenset({"invoke", "delegate", "broadcast", "revoke"})
NONCE_BYTES = 12
_NONCE_MAX = 64
_PATH_MAX = 512
_FORMS = frozenset({"dms", "ucan"})
_MEMBERS = frozenset({"act", "iss", "sub", "aud", "topic", "cap", "nonce", "exp", "depth", "chain", "sig"})
_URI = frozenset({"uri"})
_LIST = frozenset({"tok"})
_SIGNED_PREFIX = b"dms:token:"


class DidObject(TypedDict, total=False):
    """A DID as JSON; without `uri` it is the empty one."""

    uri: str


class TokenClaims(TypedDict, total=False):
    """The signed members of a token. `chain` is the token that it rests on."""

    act: str
    iss: DidObject
    sub: DidObject
    aud: DidObject
    topic: list[str]
    cap: list[str] | None
    nonce: str
    exp: int
    depth: int
    chain: TokenDocument
    sig: str


class TokenDocument(TypedDict):
    """A token as JSON."""

    dms: TokenClaims


class TokenListDocument(TypedDict, total=False):
    """A token list as JSON; an empty one has no member."""

    tok: list[TokenDocument]


class TokenFault(Refusal):
    """A token is invalid. `check` names the failed check.

    `code` is bad_token, not_authorized, capability_expired, blob_too_big or bad_context.
    """

    def __init__(
        self, code: str, detail: str, *, check: str = "", hint: str = "", reasons: tuple[Reason, ...] = ()
    ) -> None:
        status = 403 if code in ("not_authorized", "capability_expired") else 400
        super().__init__(code, detail, status=status, hint=hint, reasons=reasons)
        self.check = check or code


def bad(detail: str, hint: str = "") -> TokenFault:
    """Return the fault for a malformed token."""
    return TokenFault("bad_token", f"bad token: {detail}", check="form", hint=hint)


def did_document(did: str) -> DidObject:
    """Return the JSON object of a DID, which is `{}` for an empty one."""
    return {"uri": did} if did else {}


def did_text(did: str) -> str:
    """Return the JSON text of a DID."""
    return f'{{"uri":{quote(did)}}}' if did else "{}"


def did_parse(value: Any, where: str) -> str:
    """Return the DID in its JSON object. Raises JsonFault or DidFault if it is invalid."""
    if type(value) is dict and len(value) == 1 and type(uri := value.get("uri")) is str:
        return check_did(uri)
    if value is None:
        return ""
    return check_did(text_of(members(value, _URI, where).get("uri"), where))


@lru_cache(maxsize=1024)
def check_path(path: str, what: str) -> str:
    """Return `path` if it is a valid capability or topic, as `what` says. Raises TokenFault otherwise."""
    if len(path) > _PATH_MAX:
        raise bad(f"{what} of {len(path)} characters", f"It may have at most {_PATH_MAX}.")
    if what == "capability" and not path.startswith("/"):
        raise bad(f"{what} {path!r} does not begin with a slash", "Use a path such as /dms/node.")
    if not path or (path.endswith("/") and path != "/"):
        raise bad(f"{what} {path!r} is empty or ends with a slash", "Leave the last slash out.")
    return path


def key_parts(key: str) -> tuple[str, str, str]:
    """Return issuer, subject and nonce of a token's key."""
    issuer, _, rest = key.partition("#")
    subject, _, nonce = rest.partition("#")
    return issuer, subject, nonce


def mirrored(key: str) -> str:
    """Return the key with issuer and subject in each other's place: a token's, and that of its waiver."""
    issuer, subject, nonce = key_parts(key)
    return f"{subject}#{issuer}#{nonce}"


@dataclass(frozen=True, slots=True)
class Token:
    """A token. `chain` is the delegation on which it rests, or None for a self-signed token.

    Times are nanoseconds since 1970. `capabilities_null` says that the list was null in the message: the signed bytes
    differ from those of an empty list.
    """

    action: str
    issuer: str
    subject: str
    audience: str
    topics: tuple[str, ...]
    capabilities: tuple[str, ...]
    nonce: bytes
    expires_ns: int
    depth: int = 0
    chain: Token | None = None
    signature: bytes = b""
    capabilities_null: bool = False
    _memo: dict[str, Any] = field(init=False, repr=False, compare=False, default_factory=dict)

    @classmethod
    def parse(cls, document: Any, *, max_links: int = NUMBERS.token_chain_max_links) -> Token:
        """Return the token in `{"dms": {...}}`. Raises TokenFault (bad_token) if it is malformed."""
        try:
            return _parse(document, max_links)
        except TokenFault:
            raise
        except Refusal as fault:
            raise bad(fault.detail, fault.hint) from None

    @property
    def key(self) -> str:
        """The name of the token in revocations: `issuer#subject#nonce`, with the nonce in base64."""
        key = self._memo.get("key")
        if key is None:
            key = self._memo["key"] = f"{self.issuer}#{self.subject}#{quote_bytes(self.nonce)[1:-1]}"
        return str(key)

    @property
    def waiver_key(self) -> str:
        """The key of the revocation with which the subject gives the token up: `subject#issuer#nonce`."""
        key = self._memo.get("waiver_key")
        if key is None:
            key = self._memo["waiver_key"] = mirrored(self.key)
        return str(key)

    @property
    def digest(self) -> bytes:
        """The SHA-256 digest of the whole token, signatures included."""
        digest: bytes | None = self._memo.get("digest")
        if digest is None:
            digest = self._memo["digest"] = hashlib.sha256(self.text().encode()).digest()
        return digest

    @property
    def issuers(self) -> frozenset[str]:
        """The issuers of all links in the chain."""
        found: frozenset[str] | None = self._memo.get("issuers")
        if found is None:
            found = self._memo["issuers"] = frozenset([link.issuer for link in self.links()])
        return found

    def links(self) -> Iterator[Token]:
        """Yield this token, its parent, and so on up to the root of the chain."""
        link: Token | None = self
        while link is not None:
            yield link
            link = link.chain

    def document(self) -> TokenDocument:
        """Return the token as a JSON value, with its members in the order of the wire format."""
        inner: TokenClaims = {
            "act": self.action,
            "iss": did_document(self.issuer),
            "sub": did_document(self.subject),
            "aud": did_document(self.audience),
        }
        if self.topics:
            inner["topic"] = list(self.topics)
        inner["cap"] = None if self.capabilities_null else list(self.capabilities)
        inner["nonce"] = quote_bytes(self.nonce)[1:-1]
        inner["exp"] = self.expires_ns
        if self.depth:
            inner["depth"] = self.depth
        if self.chain is not None:
            inner["chain"] = self.chain.document()
        if self.signature:
            inner["sig"] = quote_bytes(self.signature)[1:-1]
        return {"dms": inner}

    def _unsigned(self) -> str:
        text: str | None = self._memo.get("unsigned")
        if text is None:
            topics = f'"topic":[{",".join(map(quote, self.topics))}],' if self.topics else ""
            paths = "null" if self.capabilities_null else f"[{','.join(map(quote, self.capabilities))}]"
            depth = f',"depth":{self.depth}' if self.depth else ""
            chain = f',"chain":{self.chain.text()}' if self.chain is not None else ""
            text = self._memo["unsigned"] = (
                f'{{"act":{quote(self.action)},"iss":{did_text(self.issuer)},"sub":{did_text(self.subject)},'
                f'"aud":{did_text(self.audience)},{topics}"cap":{paths},"nonce":{quote_bytes(self.nonce)},'
                f'"exp":{self.expires_ns}{depth}{chain}'
            )
        return text

    def text(self) -> str:
        """Return the token as JSON text, as Go writes it."""
        signature = f',"sig":{quote_bytes(self.signature)}' if self.signature else ""
        return f'{{"dms":{self._unsigned()}{signature}}}}}'

    def signed_bytes(self) -> bytes:
        """Return the bytes that the issuer signs."""
        return _SIGNED_PREFIX + self._unsigned().encode() + b"}"


def _parse(document: Any, links: int) -> Token:
    if links <= 0:
        raise bad("the chain is too long", f"It may have at most {NUMBERS.token_chain_max_links} links.")
    forms = members(document, _FORMS, "token")
    if forms.get("dms") is None:
        raise bad("it has no member `dms`", "Standard UCANs are not supported." if forms else "")
    get = members(forms["dms"], _MEMBERS, "dms").get
    action = get("act")
    if type(action) is not str or action not in ACTIONS:
        raise bad(f"unknown action {action!r}", "Use invoke, delegate, broadcast or revoke.")
    issuer, subject = did_parse(get("iss"), "iss"), did_parse(get("sub"), "sub")
    if not issuer or not subject:
        raise bad("it needs an issuer and a subject")
    audience = get("aud")
    topics = get("topic")
    paths = get("cap")
    nonce = bytes_of(get("nonce"), "nonce")
    if not nonce or len(nonce) > _NONCE_MAX:
        raise bad("it needs a valid nonce", f"Use {NONCE_BYTES} random bytes.")
    depth = get("depth")
    chain = get("chain")
    token = Token(
        action,
        issuer,
        subject,
        did_parse(audience, "aud") if audience else "",
        texts_of(topics, "topic") if topics is not None else (),
        texts_of(paths, "cap"),
        nonce,
        uint64_of(get("exp"), "exp"),
        uint64_of(depth, "depth") if depth is not None else 0,
        None if chain is None else _parse(chain, links - 1),
        bytes_of(get("sig"), "sig") or b"",
        paths is None,
    )
    _check_paths(token)
    return token


def _check_paths(token: Token) -> None:
    if len(token.topics) + len(token.capabilities) > NUMBERS.token_max_paths:
        raise bad("too many topics and capabilities", f"A token may have at most {NUMBERS.token_max_paths}.")
    for path in token.capabilities:
        check_path(path, "capability")
    for path in token.topics:
        check_path(path, "topic")


def issue(
    private_key: Signer,
    *,
    action: str,
    subject: str,
    capabilities: Iterable[str],
    expires_ns: int,
    audience: str = "",
    topics: Iterable[str] = (),
    depth: int = 0,
    chain: Token | None = None,
    nonce: bytes | None = None,
) -> Token:
    """Return a token signed by `private_key`. Raises TokenFault if it would be malformed.

    This does not check whether the token may rest on `chain`; call `chains.allow_delegation` first.
    """
    if action not in ACTIONS:
        raise bad(f"unknown action {action!r}", "Use invoke, delegate, broadcast or revoke.")
    if action == "broadcast" and audience:
        raise bad("a broadcast token has no audience")
    if not 0 <= expires_ns <= UINT64_MAX or not 0 <= depth <= UINT64_MAX:
        raise bad("expiry and depth must be unsigned 64-bit numbers")
    if not subject:
        raise bad("it needs a subject", "Give the DID that gets the capabilities.")
    token = Token(
        action,
        did_of(private_key.public),
        check_did(subject),
        check_did(audience),
        tuple(topics),
        tuple(capabilities),
        secrets.token_bytes(NONCE_BYTES) if nonce is None else nonce,
        expires_ns,
        depth,
        chain,
    )
    _check_paths(token)
    return replace(token, signature=private_key.sign(token.signed_bytes()))


def revoke(private_key: Signer, token: Token) -> Token:
    """Return the revocation of `token`. Raises TokenFault unless `private_key` is its issuer's."""
    if did_of(private_key.public) != token.issuer:
        raise TokenFault(
            "not_authorized",
            f"not authorized: only {token.issuer} may revoke its token",
            check="revocation_issuer",
        )
    return _revocation(private_key, token, token.subject)


def waive(private_key: Signer, token: Token) -> Token:
    """Return the revocation with which the subject of `token` gives it up. Raises TokenFault for another key.

    Nonces are random, so its key names no other token.
    """
    if did_of(private_key.public) != token.subject:
        raise TokenFault(
            "not_authorized",
            f"not authorized: only {token.subject}, who holds the token, may give it up",
            check="waiver_subject",
        )
    return _revocation(private_key, token, token.issuer)


def _revocation(private_key: Signer, token: Token, subject: str) -> Token:
    revocation = Token(
        "revoke",
        did_of(private_key.public),
        subject,
        "",
        (),
        token.capabilities,
        token.nonce,
        token.expires_ns,
        capabilities_null=token.capabilities_null,
    )
    return replace(revocation, signature=private_key.sign(revocation.signed_bytes()))


@dataclass(frozen=True, slots=True)
class TokenList:
    """The tokens of a message: `{"tok": [...]}`, or `{}` without tokens."""

    tokens: tuple[Token, ...] = ()

    def document(self) -> TokenListDocument:
        """Return the list as a JSON value."""
        return {"tok": [token.document() for token in self.tokens]} if self.tokens else {}

    def encode(self) -> bytes:
        """Return the list as JSON text, as Go writes it."""
        if not self.tokens:
            return b"{}"
        return f'{{"tok":[{",".join([token.text() for token in self.tokens])}]}}'.encode()

    @classmethod
    def parse(cls, data: bytes, *, max_bytes: int = NUMBERS.consumed_tokens_max_bytes) -> TokenList:
        """Return the tokens in `data`. Raises TokenFault at the first malformed one."""
        return cls(tuple(Token.parse(item) for item in _items(data, max_bytes)))

    @classmethod
    def of_document(cls, document: Any) -> TokenList:
        """Return the tokens in a JSON value, where null means none. Raises TokenFault at the first malformed one."""
        return cls(tuple(Token.parse(item) for item in _listed({} if document is None else document)))

    @classmethod
    def of_any(cls, document: Any) -> TokenList:
        """Return the tokens in a JSON value, which is a token list or a single token. Raises TokenFault."""
        alone = isinstance(document, dict) and len(document) == 1 and bool(_FORMS & document.keys())
        return cls((Token.parse(document),)) if alone else cls.of_document(document)

    @classmethod
    def salvage(
        cls, data: bytes, *, max_bytes: int = NUMBERS.consumed_tokens_max_bytes
    ) -> tuple[TokenList, tuple[TokenFault, ...]]:
        """Return the well-formed tokens in `data`, and the fault of each other token."""
        tokens, faults = [], []
        for item in _items(data, max_bytes):
            try:
                tokens.append(Token.parse(item))
            except TokenFault as fault:
                faults.append(fault)
        return cls(tuple(tokens)), tuple(faults)


def _items(data: bytes, max_bytes: int) -> list[Any]:
    if len(data) > max_bytes:
        raise TokenFault(
            "blob_too_big",
            f"capability blob too big: {len(data)} bytes",
            check="size",
            hint=f"A message may have at most {max_bytes} bytes of tokens.",
        )
    try:
        document = loads(data, max_bytes=max_bytes)
    except JsonFault as fault:
        raise bad(fault.detail, fault.hint) from None
    return _listed(document)


def _listed(document: Any) -> list[Any]:
    try:
        items = members(document, _LIST, "tokens").get("tok")
    except JsonFault as fault:
        raise bad(fault.detail, fault.hint) from None
    if items is None:
        return []
    if type(items) is not list:
        raise bad("tok is not a list")
    return items
