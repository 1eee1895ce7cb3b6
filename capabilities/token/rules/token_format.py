"""The format of a capability token: parsing, the exact signed bytes, issuing, and lists of tokens.

`capabilities.token.rules.chains` decides whether a token is valid. `capabilities.token.rules.tokens` exports both.
"""

import hashlib
import secrets
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field, replace
from functools import lru_cache
from typing import Any, TypedDict

from capabilities.config.numbers import NUMBERS
from capabilities.key.rules.did import encode_did_key, validate_did
from capabilities.key.rules.keys import Signer
from capabilities.rules.gojson import (
    UINT64_MAX,
    InvalidJsonError,
    loads,
    quote,
    quote_bytes,
    read_json_bytes,
    read_json_fields,
    read_json_string,
    read_json_strings,
    read_json_uint64,
)
from capabilities.rules.refusal import Reason, Refusal

ACTIONS = frozenset({"invoke", "delegate", "broadcast", "revoke"})
NONCE_BYTES = 12
_NONCE_MAX = 64
_PATH_MAX = 512
_TOKEN_FORMATS = frozenset({"dms", "ucan"})
_CLAIM_FIELDS = frozenset(
    {"act", "iss", "sub", "aud", "topic", "cap", "nonce", "exp", "depth", "chain", "sig"}
)
_DID_FIELDS = frozenset({"uri"})
_LIST_FIELDS = frozenset({"tok"})
_SIGNED_PREFIX = b"dms:token:"


class DidObject(TypedDict, total=False):
    """A DID as JSON; without `uri` it is the empty one."""

    uri: str


class TokenClaims(TypedDict, total=False):
    """The signed fields of a token. `chain` is its parent token."""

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
    """A token list as JSON; an empty list omits `tok`."""

    tok: list[TokenDocument]


class TokenError(Refusal):
    """A token is invalid. `check` names the failed check.

    `code` is bad_token, not_authorized, capability_expired, blob_too_big or bad_context.
    """

    def __init__(
        self, code: str, detail: str, *, check: str = "", hint: str = "", reasons: tuple[Reason, ...] = ()
    ) -> None:
        status = 403 if code in ("not_authorized", "capability_expired") else 400
        super().__init__(code, detail, status=status, hint=hint, reasons=reasons)
        self.check = check or code


def build_bad_token_error(detail: str, hint: str = "") -> TokenError:
    """Return the error for a malformed token."""
    return TokenError("bad_token", f"bad token: {detail}", check="form", hint=hint)


def build_did_object(did: str) -> DidObject:
    """Return the JSON object of a DID, which is `{}` for an empty one."""
    return {"uri": did} if did else {}


def format_did_json(did: str) -> str:
    """Return the JSON text of a DID."""
    return f'{{"uri":{quote(did)}}}' if did else "{}"


def parse_did_object(value: Any, where: str) -> str:
    """Return the DID in its JSON object. Raises InvalidJsonError or InvalidDidError if it is invalid."""
    if type(value) is dict and len(value) == 1 and type(uri := value.get("uri")) is str:
        return validate_did(uri)
    if value is None:
        return ""
    return validate_did(read_json_string(read_json_fields(value, _DID_FIELDS, where).get("uri"), where))


@lru_cache(maxsize=1024)
def validate_token_path(path: str, kind: str) -> str:
    """Return `path` if it is valid for its `kind`, "capability" or "topic". Raises TokenError otherwise."""
    if len(path) > _PATH_MAX:
        raise build_bad_token_error(f"{kind} of {len(path)} characters", f"It may have at most {_PATH_MAX}.")
    if kind == "capability" and not path.startswith("/"):
        raise build_bad_token_error(
            f"{kind} {path!r} does not begin with a slash", "Use a path such as /dms/node."
        )
    if not path or (path.endswith("/") and path != "/"):
        raise build_bad_token_error(
            f"{kind} {path!r} is empty or ends with a slash", "Leave the last slash out."
        )
    return path


def split_token_key(key: str) -> tuple[str, str, str]:
    """Return issuer, subject and nonce of a token's key."""
    issuer, _, rest = key.partition("#")
    subject, _, nonce = rest.partition("#")
    return issuer, subject, nonce


def swap_issuer_and_subject(key: str) -> str:
    """Convert a token's key to the key of its waiver, or the reverse."""
    issuer, subject, nonce = split_token_key(key)
    return f"{subject}#{issuer}#{nonce}"


@dataclass(frozen=True, slots=True)
class Token:
    """A capability token. `chain` is its parent delegation, or None for a self-signed token.

    Times are nanoseconds since 1970. `capabilities_null` records that the list was null on the wire, because null
    and an empty list produce different signed bytes.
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
        """Return the token in `{"dms": {...}}`. Raises TokenError (bad_token) if it is malformed."""
        try:
            return _parse_token(document, max_links)
        except TokenError:
            raise
        except Refusal as error:
            raise build_bad_token_error(error.detail, error.hint) from None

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
            key = self._memo["waiver_key"] = swap_issuer_and_subject(self.key)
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
        issuers: frozenset[str] | None = self._memo.get("issuers")
        if issuers is None:
            issuers = self._memo["issuers"] = frozenset([link.issuer for link in self.iter_chain()])
        return issuers

    def iter_chain(self) -> Iterator[Token]:
        """Yield this token, its parent, and so on up to the root of the chain."""
        link: Token | None = self
        while link is not None:
            yield link
            link = link.chain

    def document(self) -> TokenDocument:
        """Return the token as a JSON value, with its fields in wire order."""
        claims: TokenClaims = {
            "act": self.action,
            "iss": build_did_object(self.issuer),
            "sub": build_did_object(self.subject),
            "aud": build_did_object(self.audience),
        }
        if self.topics:
            claims["topic"] = list(self.topics)
        claims["cap"] = None if self.capabilities_null else list(self.capabilities)
        claims["nonce"] = quote_bytes(self.nonce)[1:-1]
        claims["exp"] = self.expires_ns
        if self.depth:
            claims["depth"] = self.depth
        if self.chain is not None:
            claims["chain"] = self.chain.document()
        if self.signature:
            claims["sig"] = quote_bytes(self.signature)[1:-1]
        return {"dms": claims}

    def _format_unsigned(self) -> str:
        text: str | None = self._memo.get("unsigned")
        if text is None:
            topics = f'"topic":[{",".join(map(quote, self.topics))}],' if self.topics else ""
            paths = "null" if self.capabilities_null else f"[{','.join(map(quote, self.capabilities))}]"
            depth = f',"depth":{self.depth}' if self.depth else ""
            chain = f',"chain":{self.chain.text()}' if self.chain is not None else ""
            text = self._memo["unsigned"] = (
                f'{{"act":{quote(self.action)},"iss":{format_did_json(self.issuer)},"sub":{format_did_json(self.subject)},'
                f'"aud":{format_did_json(self.audience)},{topics}"cap":{paths},"nonce":{quote_bytes(self.nonce)},'
                f'"exp":{self.expires_ns}{depth}{chain}'
            )
        return text

    def text(self) -> str:
        """Return the token as JSON text, as Go writes it."""
        signature = f',"sig":{quote_bytes(self.signature)}' if self.signature else ""
        return f'{{"dms":{self._format_unsigned()}{signature}}}}}'

    def signed_bytes(self) -> bytes:
        """Return the bytes that the issuer signs."""
        return _SIGNED_PREFIX + self._format_unsigned().encode() + b"}"


def _parse_token(document: Any, links_left: int) -> Token:
    if links_left <= 0:
        raise build_bad_token_error(
            "the chain is too long", f"It may have at most {NUMBERS.token_chain_max_links} links."
        )
    formats = read_json_fields(document, _TOKEN_FORMATS, "token")
    if formats.get("dms") is None:
        raise build_bad_token_error(
            "it has no field `dms`", "Standard UCANs are not supported." if formats else ""
        )
    get_claim = read_json_fields(formats["dms"], _CLAIM_FIELDS, "dms").get
    action = get_claim("act")
    if type(action) is not str or action not in ACTIONS:
        raise build_bad_token_error(
            f"unknown action {action!r}", "Use invoke, delegate, broadcast or revoke."
        )
    issuer, subject = parse_did_object(get_claim("iss"), "iss"), parse_did_object(get_claim("sub"), "sub")
    if not issuer or not subject:
        raise build_bad_token_error("it needs an issuer and a subject")
    audience = get_claim("aud")
    topics = get_claim("topic")
    paths = get_claim("cap")
    nonce = read_json_bytes(get_claim("nonce"), "nonce")
    if not nonce or len(nonce) > _NONCE_MAX:
        raise build_bad_token_error("it needs a valid nonce", f"Use {NONCE_BYTES} random bytes.")
    depth = get_claim("depth")
    chain = get_claim("chain")
    token = Token(
        action,
        issuer,
        subject,
        parse_did_object(audience, "aud") if audience else "",
        read_json_strings(topics, "topic") if topics is not None else (),
        read_json_strings(paths, "cap"),
        nonce,
        read_json_uint64(get_claim("exp"), "exp"),
        read_json_uint64(depth, "depth") if depth is not None else 0,
        None if chain is None else _parse_token(chain, links_left - 1),
        read_json_bytes(get_claim("sig"), "sig") or b"",
        paths is None,
    )
    _validate_paths(token)
    return token


def _validate_paths(token: Token) -> None:
    if len(token.topics) + len(token.capabilities) > NUMBERS.token_max_paths:
        raise build_bad_token_error(
            "too many topics and capabilities", f"A token may have at most {NUMBERS.token_max_paths}."
        )
    for path in token.capabilities:
        validate_token_path(path, "capability")
    for path in token.topics:
        validate_token_path(path, "topic")


def issue_token(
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
    """Return a token signed by `private_key`. Raises TokenError if it would be malformed.

    This does not check whether the token may be chained to `chain`; call `chains.allows_delegation` first.
    """
    if action not in ACTIONS:
        raise build_bad_token_error(
            f"unknown action {action!r}", "Use invoke, delegate, broadcast or revoke."
        )
    if action == "broadcast" and audience:
        raise build_bad_token_error("a broadcast token has no audience")
    if not 0 <= expires_ns <= UINT64_MAX or not 0 <= depth <= UINT64_MAX:
        raise build_bad_token_error("expiry and depth must be unsigned 64-bit numbers")
    if not subject:
        raise build_bad_token_error("it needs a subject", "Give the DID that gets the capabilities.")
    token = Token(
        action,
        encode_did_key(private_key.public),
        validate_did(subject),
        validate_did(audience),
        tuple(topics),
        tuple(capabilities),
        secrets.token_bytes(NONCE_BYTES) if nonce is None else nonce,
        expires_ns,
        depth,
        chain,
    )
    _validate_paths(token)
    return replace(token, signature=private_key.sign(token.signed_bytes()))


def issue_revocation(private_key: Signer, token: Token) -> Token:
    """Return the revocation of `token`. Raises TokenError unless `private_key` is its issuer's."""
    if encode_did_key(private_key.public) != token.issuer:
        raise TokenError(
            "not_authorized",
            f"not authorized: only {token.issuer} may revoke its token",
            check="revocation_issuer",
        )
    return _sign_revocation(private_key, token, token.subject)


def issue_waiver(private_key: Signer, token: Token) -> Token:
    """Return the revocation with which the subject of `token` gives it up. Raises TokenError for another key.

    Nonces are random, so its key names no other token.
    """
    if encode_did_key(private_key.public) != token.subject:
        raise TokenError(
            "not_authorized",
            f"not authorized: only {token.subject}, who holds the token, may give it up",
            check="waiver_subject",
        )
    return _sign_revocation(private_key, token, token.issuer)


def _sign_revocation(private_key: Signer, token: Token, subject: str) -> Token:
    revocation = Token(
        "revoke",
        encode_did_key(private_key.public),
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
        """Return the tokens in `data`. Raises TokenError at the first malformed one."""
        return cls(
            tuple(Token.parse(token_document) for token_document in _decode_token_documents(data, max_bytes))
        )

    @classmethod
    def from_document(cls, document: Any) -> TokenList:
        """Return the tokens in a JSON value, where null means none. Raises TokenError at the first malformed one."""
        return cls(
            tuple(
                Token.parse(token_document)
                for token_document in _extract_token_documents({} if document is None else document)
            )
        )

    @classmethod
    def from_token_or_list(cls, document: Any) -> TokenList:
        """Return the tokens in a JSON value, which is a token list or a single token. Raises TokenError."""
        is_single_token = (
            isinstance(document, dict) and len(document) == 1 and bool(_TOKEN_FORMATS & document.keys())
        )
        return cls((Token.parse(document),)) if is_single_token else cls.from_document(document)

    @classmethod
    def parse_leniently(
        cls, data: bytes, *, max_bytes: int = NUMBERS.consumed_tokens_max_bytes
    ) -> tuple[TokenList, tuple[TokenError, ...]]:
        """Return the well-formed tokens in `data`, and an error for each malformed one."""
        tokens, errors = [], []
        for token_document in _decode_token_documents(data, max_bytes):
            try:
                tokens.append(Token.parse(token_document))
            except TokenError as error:
                errors.append(error)
        return cls(tuple(tokens)), tuple(errors)


def _decode_token_documents(data: bytes, max_bytes: int) -> list[Any]:
    if len(data) > max_bytes:
        raise TokenError(
            "blob_too_big",
            f"capability blob too big: {len(data)} bytes",
            check="size",
            hint=f"A message may have at most {max_bytes} bytes of tokens.",
        )
    try:
        document = loads(data, max_bytes=max_bytes)
    except InvalidJsonError as error:
        raise build_bad_token_error(error.detail, error.hint) from None
    return _extract_token_documents(document)


def _extract_token_documents(document: Any) -> list[Any]:
    try:
        token_documents = read_json_fields(document, _LIST_FIELDS, "tokens").get("tok")
    except InvalidJsonError as error:
        raise build_bad_token_error(error.detail, error.hint) from None
    if token_documents is None:
        return []
    if type(token_documents) is not list:
        raise build_bad_token_error("tok is not a list")
    return token_documents
