"""Invitation links: their content, how they are written and read, and what they offer in plain words.

A link is an address and, after the `#`, a part that browsers send to no server: the site that invites, what each site
may do on the other, until when, and a private key. The holder of the link signs with that key, once. The inviting site
has signed all of that part.

The address of the inviter's iroh endpoint stands before the `#`. It needs no signature: whoever answers at that address
must still sign with the inviting site's key.
"""

import json
from base64 import b64decode, urlsafe_b64encode
from collections.abc import Iterable
from dataclasses import dataclass, replace
from typing import Any, Self

from capabilities.key.rules.did import InvalidDidError, decode_did_key, encode_did_key
from capabilities.key.rules.keys import InvalidKeyError, PrivateKey
from capabilities.rules.gojson import (
    InvalidJsonError,
    dumpb,
    loads,
    quote_bytes,
    read_json_bytes,
    read_json_fields,
    read_json_string,
    read_json_strings,
    read_json_uint64,
)
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Reason, Refusal, describe_value
from capabilities.rules.times import ns_to_datetime
from capabilities.token.rules.chains import implies
from capabilities.token.rules.token_format import TokenError, validate_token_path
from node.peers.rules.addresses import validate_certificate_pin, validate_peer_address
from node.peers.rules.endpoint import EndpointAddress

PAGE = "/join/"
# A link begins with this if the site has no address beside its endpoint.
NO_ADDRESS = "dmsweb://site"
_PREFIX = b"dms:invitation:"
_PROOF = b"dms:join:"
# Every link's secret part is a JSON object, and this is how `{"` begins in base64.
_PACKED_START = "ey"
_FIELDS = frozenset({"v", "did", "name", "at", "key", "exp", "until", "can", "want", "sig", "tls"})
# A link into a shared pool has its own version, so that no site takes it for an agreement between two.
_PAIR_VERSION, _SHARED_VERSION = 1, 2
_LINK_MAX, _PATHS_MAX = 16_384, 32
HINT = f"copy the whole link; {DMS} machines invite at the other site makes a new one"

# Capabilities that every invitation gives to both sites: say hello, pass on revocations.
BASE_CAPABILITIES = ("/public", "/broadcast", "/dms/cap/revoke/broadcast")
TOPICS = ("/nunet",)
# The only capability that the invitation of a worker node gives: see `node.workers.services`.
WORKER_REDEEM_CAPABILITY = "/dms/node/workers/redeem"
# With one of these, the other site could grant itself or others every capability.
FORBIDDEN_CAPABILITIES = ("/dms/cap", "/dms/user", "/dms/role")
# With this capability in both directions, two sites run deployments on each other's machines.
POOL = "/dms/deployment"
SHARED_POOL_TEXT = (
    "This is a shared pool: all its members may run work on each other's machines, "
    "and each member may invite further ones without asking the others."
)
CAPABILITY_DESCRIPTIONS = {
    "/public": "ask for the site's identity and free resources",
    "/broadcast": "send broadcasts",
    "/dms/cap/revoke/broadcast": "report revoked tokens",
    "/dms/deployment": "ask for bids and run work",
    "/dms/node/deployment": "deploy, and manage its own deployments",
    "/dms/node/peers": "see and end agreements with other sites, and send messages in the name of the site",
    "/dms/node/onboarding": "change the offered resources",
    "/dms/node/hardware": "see the hardware and how much of it is in use",
    "/dms/node/resources": "see the offered and the free resources",
    "/dms/node": "administer the node and all of its deployments",
}


def describe_site_capability(path: str) -> str:
    """Return in plain words what the capability `path` allows one site to do on another."""
    return CAPABILITY_DESCRIPTIONS.get(path, f"call {path} and everything below it")


def describe_remaining_membership(inviter_name: str) -> str:
    """Return what an owner must know after ending a member of a shared pool that another site has invited."""
    return f"The rest of the shared pool may still accept the site. {inviter_name} has invited it, and can remove it"


def validate_invitation_paths(paths: Iterable[str], field: str = "") -> tuple[str, ...]:
    """Return `paths` and the capabilities that every invitation gives, each once; Refusal for what none may give.

    `field`: the member of the request that holds them.
    """
    all_paths = dict.fromkeys([*BASE_CAPABILITIES, *paths])
    for path in all_paths:
        try:
            validate_token_path(path, "capability")
        except TokenError as error:
            reasons = (Reason("path", error.detail, field),)
            raise Refusal("invalid_request", error.detail, hint=error.hint, reasons=reasons) from None
        if path not in BASE_CAPABILITIES and any(
            implies(path, never) or implies(never, path) for never in FORBIDDEN_CAPABILITIES
        ):
            raise Refusal(
                "too_much",
                f"{path} would let the other site change who may do what here: an invitation never gives that",
                hint="name what the site needs, for example /dms/node/deployment",
            )
    if len(all_paths) > _PATHS_MAX:
        raise Refusal("too_much", f"{len(all_paths)} paths", hint=f"at most {_PATHS_MAX}")
    kept = [
        path for path in all_paths if not any(implies(other, path) for other in all_paths if other != path)
    ]
    return tuple(kept)


@dataclass(frozen=True, slots=True)
class InvitationLink:
    """An invitation. `offers`: what the joining site may call there; `asks`: what it gives in return. Times in ns."""

    did: str
    name: str
    addresses: tuple[str, ...]
    key: PrivateKey
    expires_ns: int
    until_ns: int
    offers: tuple[str, ...]
    asks: tuple[str, ...]
    signature: bytes = b""
    tls: str = ""
    endpoint: EndpointAddress | None = None
    is_shared: bool = False

    @property
    def holder(self) -> str:
        """The DID of the key in the link, by which the inviting site recognises it."""
        return encode_did_key(self.key.public)

    def _build_unsigned_document(self) -> dict[str, Any]:
        return {
            "v": _SHARED_VERSION if self.is_shared else _PAIR_VERSION,
            "did": self.did,
            "name": self.name,
            "at": list(self.addresses),
            "key": quote_bytes(self.key.marshal())[1:-1],
            "exp": self.expires_ns,
            "until": self.until_ns,
            "can": list(self.offers),
            "want": list(self.asks),
            **({"tls": self.tls} if self.tls else {}),
        }

    def sign(self, key: PrivateKey) -> Self:
        """Return the link, signed with the key of the inviting site."""
        return replace(self, signature=key.sign(_PREFIX + dumpb(self._build_unsigned_document())))

    def text(self) -> str:
        """Return the link as text for people."""
        document = self._build_unsigned_document() | {"sig": quote_bytes(self.signature)[1:-1]}
        packed = _pack(json.dumps(document, separators=(",", ":")))
        site = self.addresses[0] if self.addresses else NO_ADDRESS
        endpoint = _pack(str(self.endpoint)) if self.endpoint else ""
        return f"{site}{PAGE}{endpoint}#{packed}"

    @classmethod
    def parse(cls, text: str) -> Self:
        """Return the link in `text`, its signature verified; Refusal says what is wrong with it."""
        url, _, packed = "".join(text.split()).rpartition("#")
        if not packed.startswith(_PACKED_START) or len(packed) > _LINK_MAX:
            raise _build_link_refusal("this is not an invitation link")
        try:
            get = read_json_fields(loads(_unpack(packed), max_bytes=_LINK_MAX), _FIELDS, "link").get
            if get("v") not in (_PAIR_VERSION, _SHARED_VERSION):
                raise _build_link_refusal(
                    f"its version is {describe_value(get('v'))}, and this site must be upgraded to read it"
                )
            link = cls(
                read_json_string(get("did"), "did"),
                read_json_string(get("name"), "name")[:64],
                tuple(validate_peer_address(address) for address in read_json_strings(get("at"), "at")),
                PrivateKey.unmarshal(read_json_bytes(get("key"), "key") or b""),
                read_json_uint64(get("exp"), "exp"),
                read_json_uint64(get("until"), "until"),
                read_json_strings(get("can"), "can"),
                read_json_strings(get("want"), "want"),
                read_json_bytes(get("sig"), "sig") or b"",
                validate_certificate_pin(get("tls")),
                _parse_endpoint(url),
                is_shared=get("v") == _SHARED_VERSION,
            )
            signer = decode_did_key(link.did)
        except InvalidJsonError:
            raise _build_link_refusal("it is damaged, or its end is missing") from None
        except (InvalidKeyError, InvalidDidError) as error:
            raise _build_link_refusal(f"it is damaged ({error.detail})") from None
        except ValueError:
            raise _build_link_refusal("it is damaged, or not an invitation link") from None
        if not signer.verify(_PREFIX + dumpb(link._build_unsigned_document()), link.signature):
            raise _build_link_refusal(f"it was altered: its signature is not that of {link.did}")
        if not link.addresses and link.endpoint is None:
            raise _build_link_refusal("it names no address")
        return link

    def require_unexpired(self, now_ns: int) -> None:
        """Refuse a link that has expired."""
        if now_ns > self.expires_ns:
            raise Refusal(
                "invitation_expired",
                f"the invitation of {self.name or self.did} expired on {format_ns_as_utc(self.expires_ns)}",
                status=410,
                hint=f"ask for a new one: {DMS} machines invite at that site",
            )


def _pack(text: str) -> str:
    return urlsafe_b64encode(text.encode()).rstrip(b"=").decode()


def _unpack(packed: str) -> bytes:
    # This skips all foreign characters. `urlsafe_b64decode` warns about "+" and "/".
    return b64decode(packed, altchars=b"-_", validate=False, padded=False, ignorechars=b"")


def _parse_endpoint(url: str) -> EndpointAddress | None:
    """Return the endpoint in the part of a link before the `#`; ValueError if it is damaged."""
    _, is_invitation_page, packed = url.partition("?")[0].rpartition(PAGE)
    if not is_invitation_page or not packed:
        return None
    try:
        return EndpointAddress.parse(_unpack(packed).decode())
    except Refusal as refusal:
        raise ValueError(refusal.detail) from None


def build_join_signing_bytes(holder: str, record_signature: bytes) -> bytes:
    """Return the bytes that a site signs to prove that it uses the link itself."""
    return _PROOF + holder.encode() + record_signature


def format_ns_as_utc(ns: int) -> str:
    """Return a moment as text for people."""
    return f"{ns_to_datetime(ns):%Y-%m-%d %H:%M} UTC"


def _build_link_refusal(detail: str) -> Refusal:
    return Refusal("bad_invitation", f"the invitation cannot be used: {detail}", hint=HINT)
