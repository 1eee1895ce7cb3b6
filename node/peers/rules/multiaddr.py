"""Multiaddrs of sites: which are allowed, which peer they name, and their transport.

/ip4/192.0.2.1/tcp/9000/p2p/12D3KooW..      /dns4/dms.example.org/udp/9000/quic-v1/p2p/12D3KooW..
/p2p/12D3KooW..      the network finds the peer's address
"""

import re
from ipaddress import ip_address

from capabilities.key.rules.keys import InvalidKeyError, PublicKey
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal

LENGTH_MAX = 500
ENDPOINT_SCHEME = "iroh://"
HINT = (
    f"write for example /ip4/192.0.2.1/tcp/9000/p2p/12D3KooW..; {DMS} machines peers self shows a site's own"
)
_PORT = re.compile("[0-9]{1,5}")
_NAME = re.compile(
    r"[A-Za-z0-9_]([A-Za-z0-9_-]*[A-Za-z0-9])?(\.[A-Za-z0-9_]([A-Za-z0-9_-]*[A-Za-z0-9])?)*\.?"
)
_NAMES = ("dns", "dns4", "dns6", "dnsaddr")


def is_multiaddr(text: str) -> bool:
    """Say whether `text` begins like a multiaddr, valid or not."""
    return text.startswith("/")


def is_endpoint_address(text: str) -> bool:
    """Say whether `text` begins like the address of an iroh endpoint, valid or not."""
    return text.startswith(ENDPOINT_SCHEME)


def multiaddr_check(text: str, *, peer: bool = False) -> str:
    """Return the multiaddr in its usual form; Refusal says what is wrong with it. `peer`: it must name a peer."""
    text = text.strip().rstrip("/")
    if len(text) > LENGTH_MAX or not (text.isascii() and text.isprintable()):
        raise _build_multiaddr_refusal(
            text, "it is too long, or contains characters that an address cannot have"
        )
    parts = text.split("/")[1:]
    if not is_multiaddr(text) or not parts:
        raise _build_multiaddr_refusal(text, "it does not begin with /")
    rest = _consume_host_parts(text, parts)
    if rest and rest[0] in ("tcp", "udp"):
        if len(rest) < 2 or not _PORT.fullmatch(rest[1]) or not 0 <= int(rest[1]) <= 65_535:
            raise _build_multiaddr_refusal(text, f"a port must follow {rest[0]}")
        if rest[0] == "udp" and rest[2:3] != ["quic-v1"]:
            raise _build_multiaddr_refusal(text, "over udp only quic-v1 is supported")
        rest = rest[3:] if rest[0] == "udp" else rest[2:]
    elif parts[0] in ("ip4", "ip6"):
        raise _build_multiaddr_refusal(text, "it names neither tcp nor udp")
    if rest and rest[0] == "ipfs":
        rest = ["p2p", *rest[1:]]
    if rest and (rest[0] != "p2p" or len(rest) != 2):
        raise _build_multiaddr_refusal(
            text, f"/{rest[0]} is not supported" if rest[0] != "p2p" else "only a peer id may follow /p2p/"
        )
    if rest:
        _validate_peer_id(text, rest[1])
    elif peer:
        raise _build_multiaddr_refusal(text, "it names no peer: /p2p/ and a peer id are missing at its end")
    return text


def extract_peer_id(text: str) -> str:
    """Return the peer id in a multiaddr, empty when there is none."""
    return text.rpartition("/p2p/")[2] if "/p2p/" in text else ""


def get_transport_name(address: str) -> str:
    """Name the transport behind an address of a site: https, iroh, libp2p or local; empty without an address."""
    if is_multiaddr(address):
        return "libp2p"
    if is_endpoint_address(address):
        return "iroh"
    return "https" if address.startswith(("https:", "http:")) else address


def _consume_host_parts(text: str, parts: list[str]) -> list[str]:
    kind = parts[0]
    if kind in ("p2p", "ipfs"):
        return parts
    if len(parts) < 2:
        raise _build_multiaddr_refusal(text, f"nothing follows {kind}")
    if kind in ("ip4", "ip6"):
        try:
            if f"ip{ip_address(parts[1]).version}" != kind:
                raise ValueError
        except ValueError:
            raise _build_multiaddr_refusal(text, f"{parts[1]!r} is not an {kind} address") from None
    elif kind not in _NAMES or not _NAME.fullmatch(parts[1]):
        raise _build_multiaddr_refusal(text, f"it begins with {kind!r}, which is not supported")
    return parts[2:]


def _validate_peer_id(text: str, peer_id: str) -> None:
    try:
        PublicKey.from_peer_id(peer_id)
    except InvalidKeyError as error:
        raise _build_multiaddr_refusal(text, f"its peer id cannot be read: {error.detail}") from None


def _build_multiaddr_refusal(text: str, reason: str) -> Refusal:
    return Refusal("bad_address", f"{text[:200]!r} cannot be used as a multiaddr: {reason}", hint=HINT)
