"""The name and address of an actor: its id (a public key), its DID, its host (a peer id) and its inbox."""

import re
from base64 import b32encode
from dataclasses import dataclass, field
from functools import lru_cache
from typing import Any, TypedDict

from capabilities.key.rules.did import decode_did_key, encode_did_key
from capabilities.key.rules.keys import InvalidKeyError, KeyType, PublicKey
from capabilities.rules.gojson import quote, read_json_fields, read_json_string
from capabilities.rules.refusal import Refusal
from capabilities.token.rules.token_format import (
    DidObject,
    build_did_object,
    format_did_json,
    parse_did_object,
)

ROOT_INBOX = "root"
_FIELDS = frozenset({"id", "did", "addr"})
_ID = frozenset({"pub"})
_ADDRESS = frozenset({"host", "inbox"})
_ACTOR_KEYS = (KeyType.Ed25519, KeyType.Secp256k1)
_HOST_MAX, _INBOX_MAX, _ID_MAX = 256, 1024, 128
_BASE32 = re.compile("[A-Z2-7]+={0,6}")
# int() decodes base 32 fast, but with this alphabet.
_DIGITS = str.maketrans("ABCDEFGHIJKLMNOPQRSTUVWXYZ234567", "0123456789abcdefghijklmnopqrstuv")
_TEXT = re.compile(r"(?P<id>[^\[\]]*)\[(?P<did>[^\[\]]*)\]@(?P<host>[^:\[\]]*):(?P<inbox>.*)", re.DOTALL)


class HandleError(Refusal, ValueError):
    """The value is not a handle; `detail` says what is wrong with it."""

    def __init__(self, detail: str, hint: str = "") -> None:
        Refusal.__init__(self, "invalid_handle", f"handle id is invalid: {detail}", hint=hint)


class HandleKey(TypedDict, total=False):
    """The public key of an actor."""

    pub: str


class HandleAddress(TypedDict, total=False):
    """The peer id of the host of an actor, and its inbox there."""

    host: str
    inbox: str


class HandleDocument(TypedDict):
    """A handle as JSON."""

    id: HandleKey
    did: DidObject
    addr: HandleAddress


@dataclass(frozen=True, slots=True)
class Handle:
    """An actor's handle. Any part may be empty; all parts of a broadcast's receiver are."""

    public_key: PublicKey | None = None
    did: str = ""
    host: str = ""
    inbox: str = ""
    _id: str = field(init=False, repr=False, compare=False, hash=False, default="")
    _json: str = field(init=False, repr=False, compare=False, hash=False, default="")

    def __post_init__(self) -> None:
        if self.public_key is not None and self.public_key.type not in _ACTOR_KEYS:
            raise HandleError(
                f"{self.public_key.type.name} keys cannot be actor ids", "Use an Ed25519 or secp256k1 key."
            )

    @property
    def empty(self) -> bool:
        """Whether all parts are empty."""
        return self.public_key is None and not (self.did or self.host or self.inbox)

    @property
    def id_did(self) -> str:
        """The did:key of the id; empty when there is none. Tokens in messages name it as their subject."""
        return "" if self.public_key is None else encode_did_key(self.public_key)

    def encode_id(self) -> str:
        """Return the id as it goes over the wire: base32 of libp2p's protobuf of the key."""
        if not self._id and self.public_key is not None:
            object.__setattr__(self, "_id", b32encode(self.public_key.marshal()).decode("ascii"))
        return self._id

    def document(self) -> HandleDocument:
        """Return the handle as a JSON value, in the order of the wire."""
        address: HandleAddress = {}
        if self.host:
            address["host"] = self.host
        if self.inbox:
            address["inbox"] = self.inbox
        return {
            "id": {"pub": self.encode_id()},
            "did": build_did_object(self.did),
            "addr": address,
        }

    def text(self) -> str:
        """Return the handle as Go writes it."""
        if not self._json:
            address = [f'"host":{quote(self.host)}'] if self.host else []
            address += [f'"inbox":{quote(self.inbox)}'] if self.inbox else []
            text = (
                f'{{"id":{{"pub":"{self.encode_id()}"}},"did":'
                f'{format_did_json(self.did)},"addr":{{{",".join(address)}}}}}'
            )
            object.__setattr__(self, "_json", text)
        return self._json

    def __str__(self) -> str:
        return f"{self.id_did}[{self.did}]@{self.host}:{self.inbox}"

    @classmethod
    def parse(cls, document: Any) -> Handle:
        """Return the handle in a JSON object. Raise HandleError, or the fault of the part that is wrong."""
        value = read_json_fields(document, _FIELDS, "handle")
        identity, address = value.get("id"), value.get("addr")
        pub = (
            ""
            if identity is None
            else read_json_string(read_json_fields(identity, _ID, "id").get("pub"), "id.pub")
        )
        parts = {} if address is None else read_json_fields(address, _ADDRESS, "addr")
        return _build_handle(
            pub,
            parse_did_object(value.get("did"), "did"),
            read_json_string(parts.get("host"), "addr.host"),
            read_json_string(parts.get("inbox"), "addr.inbox"),
        )

    @classmethod
    def from_text(cls, text: str) -> Handle:
        """Return the handle that `str` wrote: `<did of the id>[<did>]@<host>:<inbox>`."""
        match = _TEXT.fullmatch(text)
        if match is None:
            raise HandleError(f"{text[:200]!r} is not its text form", "<id DID>[<DID>]@<host>:<inbox>")
        key = decode_did_key(match["id"]) if match["id"] else None
        pub = "" if key is None else b32encode(key.marshal()).decode("ascii")
        return _build_handle(
            pub, parse_did_object({"uri": match["did"]}, "did"), match["host"], match["inbox"]
        )

    @classmethod
    def from_key(cls, key: PublicKey, inbox: str = ROOT_INBOX) -> Handle:
        """Return the handle of the actor whose id, DID and host all come from one key."""
        return cls(key, encode_did_key(key), key.peer_id(), inbox)

    @classmethod
    def from_did(cls, did: str) -> Handle:
        """Return the root actor's handle of the node with this did:key; InvalidDidError when it carries no key."""
        return cls.from_key(decode_did_key(did))

    @classmethod
    def from_peer_id(cls, peer_id: str) -> Handle:
        """Return the root actor's handle of the node with this peer id; InvalidKeyError when it carries no key."""
        return cls.from_key(PublicKey.from_peer_id(peer_id))


EMPTY = Handle()


@lru_cache(maxsize=4096)
def _decode_id_key(text: str) -> PublicKey:
    """Return the key in `id.pub`. Only the canonical base32 passes, so that nothing needs encoding again."""
    if not _BASE32.fullmatch(text) or len(text) % 8 or len(text) > _ID_MAX:
        raise HandleError("id.pub is not base32", "Upper case, padded.")
    digits = text.rstrip("=")
    size, spare = divmod(5 * len(digits), 8)
    number = int(digits.translate(_DIGITS), 32)
    if spare > 4 or number & ((1 << spare) - 1):
        raise HandleError("id.pub is not base32", "Unused bits are zero.")
    try:
        return PublicKey.unmarshal((number >> spare).to_bytes(size, "big"))
    except InvalidKeyError as error:
        raise HandleError(error.detail, error.hint) from None


@lru_cache(maxsize=4096)
def _build_handle(pub: str, did: str, host: str, inbox: str) -> Handle:
    if len(host) > _HOST_MAX or len(inbox) > _INBOX_MAX:
        raise HandleError(
            "its host or inbox is too long", f"host {_HOST_MAX}, inbox {_INBOX_MAX} characters."
        )
    handle = Handle(_decode_id_key(pub) if pub else None, did, host, inbox)
    object.__setattr__(handle, "_id", pub)
    return handle
