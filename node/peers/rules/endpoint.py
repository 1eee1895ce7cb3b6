"""The iroh endpoint of a site: its owner's consent, its address, and its status.

The address of an endpoint is its public key, with hints on where to find it:

    iroh://KEY?relay=https://relay.example.org&at=192.0.2.7:9765
"""

import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from enum import StrEnum
from ipaddress import ip_address
from typing import Final, Self
from urllib.parse import parse_qs, urlencode, urlsplit

from capabilities.config.numbers import NUMBERS
from capabilities.rules.hosts import is_loopback_host
from capabilities.rules.refusal import Refusal
from node.peers.rules.addresses import validate_site_url
from node.peers.rules.multiaddr import ENDPOINT_SCHEME, is_multiaddr

ADDRESS_MAX_LENGTH: Final = 2_000
KEY_PATTERN: Final = re.compile("[0-9a-f]{64}")
_SOCKET_ADDRESS: Final = re.compile(r"(?:\[(?P<v6>[0-9a-fA-F:]+)\]|(?P<v4>[0-9.]+)):(?P<port>[0-9]{1,5})")


class ConnectionMode(StrEnum):
    """The owner's answer to the question of how other sites may connect to this one."""

    NOT_ASKED = ""
    ANYWHERE = "anywhere"
    DIRECT = "direct"
    OFF = "off"


@dataclass(frozen=True, slots=True)
class EndpointSettings:
    """The owner's consent, and the relays that replace the public ones."""

    mode: ConnectionMode = ConnectionMode.NOT_ASKED
    relay_urls: tuple[str, ...] = ()

    @property
    def is_enabled(self) -> bool:
        """Whether the endpoint may run."""
        return self.mode in (ConnectionMode.ANYWHERE, ConnectionMode.DIRECT)

    @property
    def uses_relays(self) -> bool:
        """Whether the endpoint may contact any relay."""
        return self.mode is ConnectionMode.ANYWHERE

    @property
    def uses_public_services(self) -> bool:
        """Whether the endpoint may contact the relays and the address service of iroh's maker."""
        return self.uses_relays and not self.relay_urls


@dataclass(frozen=True, slots=True)
class EndpointAddress:
    """The public key of an endpoint in hex, its relay, and its UDP addresses as `IP:PORT`."""

    key: str
    relay_url: str = ""
    direct_addresses: tuple[str, ...] = ()

    def __str__(self) -> str:
        hints = [("relay", self.relay_url)] if self.relay_url else []
        hints += [("at", address) for address in self.direct_addresses]
        query = f"?{urlencode(hints, safe=':/[]')}" if hints else ""
        return f"{ENDPOINT_SCHEME}{self.key}{query}"

    @property
    def has_hints(self) -> bool:
        """Whether the address says where to find the endpoint."""
        return bool(self.relay_url or self.direct_addresses)

    @classmethod
    def parse(cls, text: str) -> Self:
        """Return the address in `text`, or raise Refusal. Unknown hints are ignored: a later release may add some."""
        key, _, query = text.removeprefix(ENDPOINT_SCHEME).partition("?")
        if not text.startswith(ENDPOINT_SCHEME) or not KEY_PATTERN.fullmatch(key):
            raise Refusal(
                "bad_address",
                f"{text[:200]!r} is not the address of an endpoint",
                hint=f"it begins with {ENDPOINT_SCHEME} and a key of 64 hex digits",
            )
        hints = parse_qs(query[:ADDRESS_MAX_LENGTH])
        direct_addresses = hints.get("at", [])
        if len(text) > ADDRESS_MAX_LENGTH or len(direct_addresses) > NUMBERS.peer_addresses_max:
            raise Refusal(
                "bad_address",
                f"the address of the endpoint {key} is too long",
                hint=f"at most {ADDRESS_MAX_LENGTH} characters and {NUMBERS.peer_addresses_max} IP addresses",
            )
        relay_url = validate_relay_url(hints["relay"][0]) if "relay" in hints else ""
        return cls(key, relay_url, tuple(map(validate_socket_address, direct_addresses)))


def validate_relay_url(text: str) -> str:
    """Return the URL of a relay in its shortest form, or raise Refusal."""
    try:
        # Plain HTTP is safe enough, because a relay only sees encrypted packets.
        return validate_site_url(text, allow_http=True)
    except Refusal:
        raise Refusal(
            "bad_address",
            f"{text[:200]!r} is not the URL of a relay",
            hint="write for example https://relay.example.org",
        ) from None


def parse_relay_urls(text: str) -> tuple[str, ...]:
    """Return the URLs in a list that is separated by commas or spaces, or raise Refusal."""
    return tuple(dict.fromkeys(map(validate_relay_url, text.replace(",", " ").split())))


def validate_socket_address(text: str) -> str:
    """Return `text` if it is the IP address of one machine with a port, or raise Refusal."""
    refusal = Refusal(
        "bad_address",
        f"{text[:200]!r} is not an IP address with a port",
        hint="write for example 192.0.2.7:9765 or [2001:db8::7]:9765",
    )
    match = _SOCKET_ADDRESS.fullmatch(text)
    if match is None or not 0 < int(match["port"]) <= 65_535:
        raise refusal
    try:
        ip = ip_address(match["v6"] or match["v4"])
    except ValueError:
        raise refusal from None
    if ip.is_multicast or ip.is_unspecified:
        raise refusal
    return text


def extract_socket_host(address: str) -> str:
    """Return the IP address in `IP:PORT`."""
    return address.rpartition(":")[0].strip("[]")


def is_loopback_address(address: str) -> bool:
    """Say whether a site's URL or multiaddr only works on the site's own machine."""
    host = address.split("/")[2] if is_multiaddr(address) else urlsplit(address).hostname or ""
    return is_loopback_host(host)


def is_libp2p_only_route(addresses: Sequence[str]) -> bool:
    """Say whether a site with these addresses can be reached only over libp2p.

    Loopback addresses count only if the site has no others, because it is then on this machine.
    """
    usable = [address for address in addresses if not is_loopback_address(address)] or addresses
    return bool(usable) and all(map(is_multiaddr, usable))


def order_with_endpoint(addresses: Iterable[str], endpoint: EndpointAddress) -> list[str]:
    """Return the addresses to try for a site that has an endpoint: HTTPS, then the endpoint, then libp2p.

    Loopback addresses are left out, because from another machine they lead to the caller's own site. So is plain HTTP,
    which the encrypted connection replaces.
    """
    remote_addresses = [address for address in addresses if not is_loopback_address(address)]
    https_addresses = [address for address in remote_addresses if address.startswith("https://")]
    return [*https_addresses, str(endpoint), *filter(is_multiaddr, remote_addresses)]


class EndpointState(StrEnum):
    """Whether the endpoint runs."""

    # The owner has not consented.
    OFF = "off"
    # The endpoint still looks for its relay and its outside address. It may already have connections.
    STARTING = "starting"
    UP = "up"
    # The endpoint should run, but has failed or has no worker.
    DOWN = "down"


@dataclass(frozen=True, slots=True)
class ConnectionStatus:
    """The path that an open connection uses now, and its round-trip time."""

    is_direct: bool
    rtt_ms: int

    @property
    def path(self) -> str:
        """The word for it in lists and pages."""
        return "direct" if self.is_direct else "relayed"


@dataclass(frozen=True, slots=True)
class EndpointStatus:
    """The state of this site's endpoint, with the reason in `detail` if it is down."""

    state: EndpointState
    detail: str = ""
    address: EndpointAddress | None = None
    # By the key of the other endpoint, as in `Peer.endpoint_key`.
    connections: Mapping[str, ConnectionStatus] = field(default_factory=dict)
    # The machines of these keys were connected, and no longer answer.
    silent_keys: frozenset[str] = frozenset()
