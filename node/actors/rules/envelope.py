"""The signed message between actors, byte for byte as the original writes it.

The signature covers `dms:msg:` and the JSON of the envelope without `sig`. The reader checks it against JSON that it
writes itself from the members it knows: unknown members are dropped, and no signature covers them.
So `traceparent` stays outside the signature, and the original and earlier releases accept a message that has it.
"""

import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any

from capabilities.config.numbers import NUMBERS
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
    read_json_uint64,
    replace_surrogates,
)
from capabilities.rules.refusal import Refusal
from node.actors.rules.handle import EMPTY, Handle
from node.logger.rules.traceparent import TRACE_HEADER, sanitize_traceparent

Payload = Mapping[str, Any] | Sequence[Any] | str | int | bool | None

_SIGNED_PREFIX = b"dms:msg:"
_FIELDS = frozenset({"to", "be", "from", "nonce", "opt", "msg", "cap", "sig", TRACE_HEADER})
_OPTIONS = frozenset({"exp", "cont", "topic"})
_PATH_MAX = 1024


class EnvelopeError(Refusal, ValueError):
    """A refusal of the envelope itself, before its behavior is looked up.

    `code`: invalid_message, message_expired, signature_verification_failed, invalid_security_context.
    """

    def __init__(self, code: str, detail: str, *, status: int = 400, hint: str = "", **more: Any) -> None:
        Refusal.__init__(self, code, detail, status=status, hint=hint, **more)


@dataclass(frozen=True, slots=True)
class Envelope:
    """One message. `expires_ns` counts nanoseconds since 1970; `message` is JSON text, None when never set."""

    to: Handle
    behavior: str
    sender: Handle
    nonce: int = 0
    expires_ns: int = 0
    reply_to: str = ""
    topic: str = ""
    message: bytes | None = b""
    capabilities: bytes = b""
    signature: bytes = b""
    traceparent: str = field(default="", compare=False)

    @classmethod
    def parse(cls, data: bytes, *, max_bytes: int = NUMBERS.envelope_max_bytes) -> Envelope:
        """Return the envelope in `data`. Raise EnvelopeError (invalid_message) when it is malformed."""
        try:
            return cls.from_document(loads(data, max_bytes=max_bytes))
        except EnvelopeError:
            raise
        except Refusal as error:
            raise EnvelopeError(
                "invalid_message", f"invalid message: {error.detail}", hint=error.hint
            ) from None

    @classmethod
    def from_document(cls, document: Any) -> Envelope:
        """Return the envelope in a JSON value. Raise the fault of the member that is wrong."""
        get = read_json_fields(document, _FIELDS, "envelope").get
        options = get("opt")
        option = read_json_fields({} if options is None else options, _OPTIONS, "opt").get
        to, sender = get("to"), get("from")
        envelope = cls(
            EMPTY if to is None else Handle.parse(to),
            read_json_string(get("be"), "be"),
            EMPTY if sender is None else Handle.parse(sender),
            read_json_uint64(get("nonce"), "nonce"),
            read_json_uint64(option("exp"), "opt.exp"),
            read_json_string(option("cont"), "opt.cont"),
            read_json_string(option("topic"), "opt.topic"),
            read_json_bytes(get("msg"), "msg"),
            read_json_bytes(get("cap"), "cap") or b"",
            read_json_bytes(get("sig"), "sig") or b"",
            sanitize_traceparent(get(TRACE_HEADER)),
        )
        if max(len(envelope.behavior), len(envelope.reply_to), len(envelope.topic)) > _PATH_MAX:
            raise InvalidJsonError("a behavior or topic is too long", f"At most {_PATH_MAX} characters.")
        return envelope

    @property
    def broadcast(self) -> bool:
        """Whether the message is a broadcast: it has a topic and no receiver."""
        return bool(self.topic) and self.to.empty

    @property
    def problem(self) -> str:
        """The code of the refusal in a reply, in the form in which this software writes it; empty for an answer."""
        if not (self.message or b"").startswith(b'{"type":"urn:dms:problem:'):
            return ""
        document: Any = json.loads(self.message or b"{}")
        return str(document["type"]).rpartition(":")[2]

    def is_expired(self, now_ns: int) -> bool:
        """Return whether the message has expired. At the very nanosecond of its expiry it has not."""
        return now_ns > self.expires_ns

    def document(self) -> dict[str, Any]:
        """Return the envelope as a JSON value, in the order of the wire."""
        return {
            "to": self.to.document(),
            "be": self.behavior,
            "from": self.sender.document(),
            "nonce": self.nonce,
            "opt": {"exp": self.expires_ns}
            | ({"cont": self.reply_to} if self.reply_to else {})
            | ({"topic": self.topic} if self.topic else {}),
            "msg": None if self.message is None else quote_bytes(self.message)[1:-1],
            **({"cap": quote_bytes(self.capabilities)[1:-1]} if self.capabilities else {}),
            **({"sig": quote_bytes(self.signature)[1:-1]} if self.signature else {}),
            **({TRACE_HEADER: self.traceparent} if self.traceparent else {}),
        }

    def _serialize_unsigned(self) -> str:
        reply_to = f',"cont":{quote(self.reply_to)}' if self.reply_to else ""
        topic = f',"topic":{quote(self.topic)}' if self.topic else ""
        message = "null" if self.message is None else quote_bytes(self.message)
        tokens = f',"cap":{quote_bytes(self.capabilities)}' if self.capabilities else ""
        return (
            f'{{"to":{self.to.text()},"be":{quote(self.behavior)},"from":{self.sender.text()},'
            f'"nonce":{self.nonce},"opt":{{"exp":{self.expires_ns}{reply_to}{topic}}},"msg":{message}{tokens}'
        )

    def signed_bytes(self) -> bytes:
        """Return the bytes that the sender signs."""
        return _SIGNED_PREFIX + self._serialize_unsigned().encode() + b"}"

    def to_json(self) -> bytes:
        """Return the envelope as Go writes it, with the traceparent if it has one."""
        signature = f',"sig":{quote_bytes(self.signature)}' if self.signature else ""
        trace = f',"{TRACE_HEADER}":{quote(self.traceparent)}' if self.traceparent else ""
        return f"{self._serialize_unsigned()}{signature}{trace}}}".encode()

    def sign(self, private_key: Signer) -> Envelope:
        """Return the envelope signed with its sender's key. Sign last: the signature covers what it says."""
        if self.sender.public_key != private_key.public:
            raise EnvelopeError(
                "invalid_security_context",
                "invalid security context: the key that signs is not the sender's id",
                status=403,
                hint="Sign with the key of `from.id`.",
            )
        sanitized = replace(
            self,
            to=_sanitize_handle(self.to),
            sender=_sanitize_handle(self.sender),
            behavior=replace_surrogates(self.behavior),
            reply_to=replace_surrogates(self.reply_to),
            topic=replace_surrogates(self.topic),
        )
        return replace(sanitized, signature=private_key.sign(sanitized.signed_bytes()))

    def verify(self) -> bool:
        """Return True when the sender has signed the message. Raise EnvelopeError otherwise; never return False."""
        key = self.sender.public_key
        if key is None or not self.signature:
            raise EnvelopeError(
                "signature_verification_failed",
                "signature verification failed: the message is not signed",
                status=401,
                hint="Sign `dms:msg:` and the JSON without `sig` with the key of `from.id`.",
            )
        if not key.verify(self.signed_bytes(), self.signature):
            raise EnvelopeError(
                "signature_verification_failed",
                f"signature verification failed: {self.sender.id_did} has not signed this message",
                status=401,
                hint="The bytes are those of Go's encoding/json: order, no blanks, escapes.",
            )
        return True

    def check_expiry(self, now_ns: int, *, max_ahead_s: float = NUMBERS.envelope_max_ahead_s) -> None:
        """Raise EnvelopeError, with both clocks, when the message has expired or expires too far ahead."""
        ahead_ns = self.expires_ns - now_ns
        if ahead_ns < 0:
            raise EnvelopeError(
                "message_expired",
                f"message expired: at {self.expires_ns} ns, the clock here says {now_ns} ns",
                hint="Send it again; if this happens at once, compare the clocks.",
                expires_ns=self.expires_ns,
                now_ns=now_ns,
            )
        if ahead_ns > max_ahead_s * 1_000_000_000:
            raise EnvelopeError(
                "invalid_message",
                f"invalid message: it expires {ahead_ns / 1e9:.0f} s ahead of the clock here ({now_ns} ns)",
                hint=f"At most {max_ahead_s:.0f} s ahead.",
                expires_ns=self.expires_ns,
                now_ns=now_ns,
            )

    def reply(self, payload: Payload, *, nonce: int, source: Handle | None = None) -> Envelope:
        """Return the unsigned reply to this message. It expires when the question does.

        `source` is the replying actor. A reply to a broadcast needs it, because a broadcast has no receiver.
        """
        if not self.reply_to:
            raise EnvelopeError("invalid_message", "invalid message: no behavior to reply to")
        sender = self.to if source is None else source
        if sender.empty:
            raise EnvelopeError(
                "invalid_message", "invalid message: the reply to a broadcast needs a named sender"
            )
        return Envelope(
            self.sender, self.reply_to, sender, nonce, self.expires_ns, message=encode_payload(payload)
        )

    def payload(self, *, max_bytes: int = NUMBERS.envelope_max_bytes) -> Any:
        """Return the JSON value in the message, None when the message is empty. Raise EnvelopeError when it is not
        JSON."""
        if not self.message:
            return None
        try:
            return loads(self.message, max_bytes=max_bytes)
        except InvalidJsonError as error:
            raise EnvelopeError("invalid_message", f"invalid message: msg: {error.detail}") from None


def encode_payload(payload: Payload) -> bytes:
    """Return the JSON text of a payload; empty for None."""
    if payload is None:
        return b""
    return json.dumps(payload, separators=(",", ":"), allow_nan=False).encode()


def compose_envelope(
    *,
    to: Handle,
    behavior: str,
    sender: Handle,
    payload: Payload,
    nonce: int,
    now_ns: int,
    expires_ns: int = 0,
    timeout_s: float = NUMBERS.envelope_expiry_s,
    reply_to: str = "",
    topic: str = "",
    capabilities: bytes = b"",
) -> Envelope:
    """Return an unsigned message. `expires_ns` 0 means `timeout_s` from `now_ns`."""
    return Envelope(
        to,
        behavior,
        sender,
        nonce,
        min(expires_ns or now_ns + int(timeout_s * 1_000_000_000), UINT64_MAX),
        reply_to,
        topic,
        encode_payload(payload),
        capabilities,
    )


def _sanitize_handle(handle: Handle) -> Handle:
    if handle.host.isascii() and handle.inbox.isascii():
        return handle
    return replace(handle, host=replace_surrogates(handle.host), inbox=replace_surrogates(handle.inbox))
