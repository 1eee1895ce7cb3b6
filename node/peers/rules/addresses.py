"""Addresses of a site: which are allowed, and the signed record in which a site publishes them."""

import os
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace
from typing import Any, Self, TypedDict
from urllib.parse import urlsplit

from capabilities.config.numbers import NUMBERS
from capabilities.key.rules.did import InvalidDidError, decode_did_key, encode_did_key
from capabilities.key.rules.keys import PrivateKey
from capabilities.rules.certificate_pins import PIN_MARK, PIN_PATTERN
from capabilities.rules.gojson import (
    InvalidJsonError,
    dumpb,
    quote_bytes,
    read_json_bytes,
    read_json_fields,
    read_json_string,
    read_json_strings,
    read_json_uint64,
)
from capabilities.rules.hosts import is_loopback_host
from capabilities.rules.refusal import Refusal
from capabilities.token.rules.token_format import DidObject
from node.peers.rules.multiaddr import extract_peer_id, is_multiaddr, multiaddr_check

_PREFIX = b"dms:address:"
_FIELDS = frozenset({"did", "name", "peers", "addresses", "issued", "exp", "sig", "tls"})
_ADDRESS_MAX, _NAME_MAX, _AHEAD_NS = 500, 64, 600 * 1_000_000_000
HINT = "write for example https://dms.example.org or, on this machine, http://127.0.0.1:8765"


def is_plain_http_allowed() -> bool:
    """Say whether the operator allows plain HTTP to other machines."""
    return os.environ.get("DMS_PEER_PLAIN_HTTP", "").lower() in ("1", "true", "yes", "on")


def validate_site_url(text: str, *, allow_http: bool = False) -> str:
    """Return the address of a site in its shortest form: scheme, host, port and path.

    Refusal when it is not valid. `allow_http`: allow unencrypted HTTP to other machines, too.
    """
    try:
        parts = urlsplit(text.strip())
        port = parts.port
    except ValueError as error:
        raise Refusal("bad_address", f"{text[:200]!r} is not an address: {error}", hint=HINT) from None
    host = parts.hostname or ""
    if parts.scheme not in ("http", "https") or not host or len(text) > _ADDRESS_MAX:
        raise Refusal("bad_address", f"{text[:200]!r} is not the address of a site", hint=HINT)
    if parts.username is not None or parts.password is not None:
        raise Refusal("bad_address", "an address must not contain a user name or a password", hint=HINT)
    if not (text.isascii() and text.isprintable()):
        raise Refusal(
            "bad_address", f"{text[:200]!r} contains characters that an address cannot have", hint=HINT
        )
    if parts.scheme == "http" and not (allow_http or is_loopback_host(host)):
        raise Refusal(
            "plain_http",
            f"http://{host} is another machine, and plain HTTP is allowed only within this one",
            hint="use https://, which that site serves when it is started with DMS_TLS=self; "
            "or set DMS_PEER_PLAIN_HTTP=1 if the network between them is yours",
        )
    shown = f"[{host}]" if ":" in host else host
    return f"{parts.scheme}://{shown}{f':{port}' if port else ''}{parts.path.rstrip('/')}"


def validate_peer_address(text: str, *, site_did: str = "") -> str:
    """Return the address of a site, http(s) or a multiaddr, in its usual form; Refusal when it is neither.

    `site_did`: the DID of the site. A multiaddr must name its peer id: a site must not publish the address of another
    one.
    """
    if not is_multiaddr(text):
        return validate_site_url(text, allow_http=True)
    multiaddr = multiaddr_check(text, peer=True)
    if site_did and extract_peer_id(multiaddr) != decode_did_key(site_did).peer_id():
        raise Refusal("bad_address", f"{multiaddr[:200]} is not an address of {site_did}")
    return multiaddr


class RecordDocument(TypedDict, total=False):
    """An address record as JSON. `issued` and `exp` are nanoseconds since 1970."""

    did: DidObject
    name: str
    peers: dict[str, str]
    addresses: list[str]
    issued: int
    exp: int
    tls: str
    sig: str


@dataclass(frozen=True, slots=True)
class AddressRecord:
    """The addresses that a site publishes, signed; `peers` maps the peer ids of its nodes to their DIDs. Times in ns.

    `tls`: SHA-256 of the site's self-signed certificate, in hex; empty where it has a public one.
    """

    did: str
    name: str
    peers: Mapping[str, str]
    addresses: tuple[str, ...]
    issued_ns: int
    expires_ns: int
    signature: bytes = b""
    tls: str = ""

    def _build_unsigned_document(self) -> RecordDocument:
        return {
            "did": {"uri": self.did},
            "name": self.name,
            "peers": dict(sorted(self.peers.items())),
            "addresses": list(self.addresses),
            "issued": self.issued_ns,
            "exp": self.expires_ns,
            **({"tls": self.tls} if self.tls else {}),
        }

    def document(self) -> RecordDocument:
        """Return the record as a JSON object."""
        return self._build_unsigned_document() | {"sig": quote_bytes(self.signature)[1:-1]}

    def signed_bytes(self) -> bytes:
        """Return the bytes that the site signs."""
        return _PREFIX + dumpb(self._build_unsigned_document())

    @classmethod
    def issue(
        cls,
        key: PrivateKey,
        *,
        name: str,
        peers: Mapping[str, str],
        addresses: Iterable[str],
        now_ns: int,
        tls: str = "",
    ) -> Self:
        """Return the record of the site whose key is `key`, valid for `address_record_lifetime_s` seconds."""
        ends_ns = now_ns + int(NUMBERS.address_record_lifetime_s * 1_000_000_000)
        did = encode_did_key(key.public)
        draft = cls(did, name[:_NAME_MAX], peers, tuple(addresses), now_ns, ends_ns, tls=tls)
        return replace(draft, signature=key.sign(draft.signed_bytes()))

    @classmethod
    def parse(cls, document: Any, *, now_ns: int, clock_off_ns: int = 0) -> Self:
        """Return the record in a JSON object after verifying its signature; Refusal says what is wrong with it.

        `clock_off_ns`: how far the signer's clock is ahead of ours.
        """
        try:
            get = read_json_fields(document, _FIELDS, "record").get
            did = read_json_string(
                read_json_fields(get("did"), frozenset({"uri"}), "did").get("uri"), "did.uri"
            )
            peers = get("peers") or {}
            if not isinstance(peers, dict) or len(peers) > NUMBERS.peer_addresses_max:
                raise InvalidJsonError("peers is not an object or is too large", "map peer ids to DIDs")
            record = cls(
                did,
                read_json_string(get("name"), "name")[:_NAME_MAX],
                {str(peer): read_json_string(value, "peers") for peer, value in peers.items()},
                read_json_strings(get("addresses"), "addresses"),
                read_json_uint64(get("issued"), "issued"),
                read_json_uint64(get("exp"), "exp"),
                read_json_bytes(get("sig"), "sig") or b"",
                validate_certificate_pin(get("tls")),
            )
            key = decode_did_key(did)
        except (InvalidJsonError, InvalidDidError) as error:
            raise _build_record_refusal(error.detail, error.hint) from None
        if len(record.addresses) > NUMBERS.peer_addresses_max:
            raise _build_record_refusal(
                f"{len(record.addresses)} addresses", f"at most {NUMBERS.peer_addresses_max}"
            )
        for address in record.addresses:
            validate_peer_address(address, site_did=record.did)
        if not key.verify(record.signed_bytes(), record.signature):
            raise _build_record_refusal(
                f"its signature is not that of {did}", "it was altered on its way, or belongs to another site"
            )
        if record.expires_ns < now_ns + clock_off_ns:
            raise _build_record_refusal("it has expired", "the site signs a new one with each hello")
        if record.issued_ns > now_ns + clock_off_ns + _AHEAD_NS:
            raise _build_record_refusal("it was signed in the future", "compare the clocks")
        return record


def validate_certificate_pin(value: Any) -> str:
    """Return the fingerprint of a certificate, empty when there is none; InvalidJsonError when it is not valid."""
    if value is None or value == "":
        return ""
    if not isinstance(value, str) or not PIN_PATTERN.fullmatch(value):
        raise InvalidJsonError("tls is not a SHA-256 in hex", "64 characters of 0-9 and a-f")
    return value


def append_certificate_pin(address: str, pin: str) -> str:
    """Return the address with the fingerprint of the certificate to expect there, as transports read it."""
    return f"{address}{PIN_MARK}{pin}" if pin and address.startswith("https://") else address


def _build_record_refusal(detail: str, hint: str = "") -> Refusal:
    return Refusal("bad_address_record", f"the address record cannot be used: {detail}", hint=hint)


def estimate_clock_offset_ns(sent_ns: int, remote_ns: int, received_ns: int) -> int:
    """Return how far the other clock is ahead of ours, if both directions of the round trip take equally long."""
    return remote_ns - (sent_ns + received_ns) // 2


def describe_clock_offset(offset_ms: int | None, off_s: float = NUMBERS.clock_off_s) -> str:
    """Return a sentence on how far a clock differs; empty when the difference is small or unknown."""
    if offset_ms is None or abs(offset_ms) <= off_s * 1000:
        return ""
    seconds = abs(offset_ms) / 1000
    return f"its clock is {seconds:.0f} s {'ahead of' if offset_ms > 0 else 'behind'} ours"
