"""Constants of connections to ports, which both sides use, and the names and secrets of web addresses."""

import hashlib
import re
import unicodedata
from collections.abc import Mapping
from datetime import datetime
from typing import Final, NamedTuple

from capabilities.rules.refusal import Refusal

PUBLISH: Final = "/dms/node/deployment/publish"
VISITORS_COST: Final = "any visitor can wake it or make it grow, at its owner's cost"
# The codes of refusals: a use would wake the deployment, or has done so.
SLEEPING, WAKING = "sleeping", "waking"
# A program sends a service token as a Bearer token, or in this header. Its first characters name it in lists.
TOKEN_PREFIX: Final = "dms_"  # noqa: S105 - every token begins so
TOKEN_HEADER: Final = "X-DMS-Token"  # noqa: S105 - the name of a header
TOKEN_KEY_LENGTH: Final = 12
# A name or an address to which a container connects.
HOST_PATTERN: Final = r"^[A-Za-z0-9._:-]{0,253}$"
# The most bytes in one message that carries a part of a connection.
PIECE_BYTES: Final = 262_144
# The longest part of a name: a host name may have 63 letters between two dots, and a suffix must fit.
LABEL_MAX: Final = 40
# At least two labels, of which the last one has a letter: an IP address is no domain.
DOMAIN: Final = re.compile(r"(?:[a-z0-9](?:[a-z0-9-]{0,61}[a-z0-9])?\.)+(?=[0-9-]*[a-z])[a-z0-9-]{2,63}")
# The key in `metadata` with the web addresses that the programs were told: `NAME=SERVICE:PORT` for each.
CLAIMS: Final = "web_addresses"
CLAIMS_MAX: Final = 16
_CLAIM: Final = re.compile(r"([a-z0-9-]{1,63})=([\w.-]{1,63}):([1-9][0-9]{0,4})")


class WebPort(NamedTuple):
    """A port inside a service."""

    service: str
    port: int


class AddressClaim(NamedTuple):
    """The name of a web address, and the address as a browser has it."""

    name: str
    url: str


def format_address_claims(claims: Mapping[WebPort, AddressClaim]) -> dict[str, str]:
    """Return the `metadata` of an ensemble that relies on these addresses."""
    entries = (f"{claim.name}={service}:{port}" for (service, port), claim in claims.items())
    return {CLAIMS: " ".join(entries)} if claims else {}


def parse_address_claims(metadata: Mapping[str, str]) -> dict[WebPort, str]:
    """Return the names of the addresses on which an ensemble relies. `metadata` is free text: others do not count."""
    matches = filter(None, map(_CLAIM.fullmatch, metadata.get(CLAIMS, "").split()[:CLAIMS_MAX]))
    return {WebPort(match[2], int(match[3])): match[1] for match in matches}


def suggest_web_names(deployment: str, allocation: str, port: int) -> list[str]:
    """Return names for a port in web addresses, the shortest first."""
    first, second = (
        _to_dns_label(deployment) or _to_dns_label(allocation) or "service",
        _to_dns_label(allocation) or "port",
    )
    return list(dict.fromkeys([first, f"{first}-{second}"[:LABEL_MAX].strip("-"), f"{first}-{port}"]))


def _to_dns_label(text: str) -> str:
    """Return the text as a part of a host name."""
    plain = unicodedata.normalize("NFKD", text).encode("ascii", "ignore").decode().lower()
    return re.sub(r"[^a-z0-9]+", "-", plain).strip("-")[:LABEL_MAX].strip("-")


def describe_publication(
    allocation: str, port: int, link_ends_at: datetime | None, *, on_demand: bool
) -> str:
    """Return the sentence about a published port. Only a publication by link has an end."""
    who, until = (
        ("anybody with the link", f" until {link_ends_at:%Y-%m-%d %H:%M} UTC")
        if link_ends_at
        else ("everybody", "")
    )
    return f"{who} can open port {port} of {allocation} without a login{until}" + (
        f", and {VISITORS_COST}" if on_demand else ""
    )


def hash_access_secret(secret: str) -> str:
    """Return what the database keeps of a ticket, cookie, link or token, so that a copy of it opens nothing."""
    return hashlib.sha256(secret.encode()).hexdigest()


def parse_custom_domain(text: str) -> str:
    """Return a domain as browsers send it, in ASCII; Refusal if it is none."""
    try:
        name = text.strip().strip(".").encode("idna").decode().lower()
    except UnicodeError:
        name = ""
    if len(name) > 253 or not DOMAIN.fullmatch(name):
        raise Refusal(
            "invalid_request", f"{text[:100]!r} is not a domain", hint="write it as in notebook.example.org"
        )
    return name
