"""Read the endpoint of an http health check: a path or URL of the allocation itself, never of another host.

An endpoint is read when the ensemble is parsed and again before each probe, so that a changed row in the database
cannot lead a check to another host either.
"""

import re
from collections.abc import Collection
from dataclasses import dataclass
from urllib.parse import urlsplit

from deployments.ensemble.manifest import DNS_SUFFIX
from deployments.ensemble.names import strip_replica_number

HTTP_PORT = 80
MAX_PORT = 65_535
MAX_ENDPOINT = 2_048
LOCAL_HOSTS = frozenset({"", "localhost", "127.0.0.1", "::1", "0.0.0.0"})  # noqa: S104 (compared, not bound)
# A request target has only these characters: a blank would end it, a line break would begin another line.
_TARGET = re.compile(r"[!-~]+")


class InvalidEndpointError(ValueError):
    """The text is no endpoint of the allocation. The message says why, `hint` what to write instead."""

    def __init__(self, message: str, hint: str) -> None:
        super().__init__(message)
        self.hint = hint


@dataclass(frozen=True, slots=True)
class HealthEndpoint:
    """A port of the allocation and the target to get there.

    `host` only fills the header of the request, which always goes to the allocation.
    """

    port: int
    target: str = "/"
    host: str = "localhost"


def list_own_host_names(name: str, dns_name: str) -> frozenset[str]:
    """Return the host names that mean the allocation itself. For a copy, those of its service do, too."""
    names = {name, dns_name, strip_replica_number(name), strip_replica_number(dns_name)}
    return LOCAL_HOSTS | {f"{host}{suffix}".lower() for host in names for suffix in ("", DNS_SUFFIX)}


def parse_http_endpoint(text: str, port: int, names: Collection[str]) -> HealthEndpoint:
    """Return the endpoint of an http check. `port` 0 means the URL's own port, else 80. Raise InvalidEndpointError."""
    hint = "a path such as /health, with `port` beside it, or http://localhost:8080/health"
    if len(text) > MAX_ENDPOINT or not _TARGET.fullmatch(text):
        raise InvalidEndpointError(
            f"must be printable ASCII without blanks, at most {MAX_ENDPOINT} characters", hint
        )
    if text.startswith("/") and not text.startswith("//"):
        return HealthEndpoint(port or HTTP_PORT, text.partition("#")[0] or "/")
    try:
        parts = urlsplit(text)
        url_port = parts.port
    except ValueError as error:
        raise InvalidEndpointError(f"{text[:80]!r} is no URL: {error}", hint) from None
    if parts.scheme != "http" or "@" in parts.netloc or not parts.netloc:
        raise InvalidEndpointError(f"{text[:80]!r} is neither a path nor an http URL", hint)
    host = (parts.hostname or "").lower()
    if host not in names:
        raise InvalidEndpointError(
            f"{host[:60]!r} is not the allocation itself, and a check reaches no other host",
            "write localhost, the allocation's dns_name, or only the path",
        )
    if port and url_port is not None and url_port != port:
        raise InvalidEndpointError(f"the URL says port {url_port}, `port` says {port}", "write the port once")
    target = (parts.path or "/") + (f"?{parts.query}" if parts.query else "")
    return HealthEndpoint(port or url_port or HTTP_PORT, target, parts.netloc)
