"""Host names of services, such as `notebook.localhost:8765` and `notebook.apps.example.org`."""

import re
from collections.abc import Iterable
from string import punctuation
from urllib.parse import quote

from capabilities.rules.hosts import is_loopback_host
from node.guests.rules import TUNNEL_HOST

LABEL = re.compile(r"[a-z0-9](?:[a-z0-9-]{0,61}[a-z0-9])?")
LOCAL = "localhost"


def split_host_header(host: str) -> tuple[str, str]:
    """Return the name and the port of a Host header, in small letters; the port with its colon, or empty."""
    match = re.fullmatch(r"(\[[0-9a-f:.]+\]|[^:]*)(:\d{1,5})?", host.strip().lower())
    return (match[1].removesuffix("."), match[2] or "") if match else ("", "")


def find_service_name_in_host(host: str, domain: str, own: Iterable[str]) -> str | None:
    """Return the name of the service to which a request for `host` goes; None if it goes to the site.

    `domain` is the one below which services have their names, empty for none. `own` are the site's own hosts.
    """
    name, _ = split_host_header(host)
    if name in own:
        return None
    label, _, parent = name.partition(".")
    return label if parent and parent in (LOCAL, domain) and LABEL.fullmatch(label) else None


def find_service_host(host: str, name: str, domain: str) -> str | None:
    """Return the host of a service for somebody who reaches the site at `host`; None if there is none.

    On this machine every name below `localhost` leads here. Elsewhere the operator must have set a domain.
    A computer that comes through the endpoint reaches no host of a service.
    """
    hostname, port = split_host_header(host)
    if is_loopback_host(hostname.strip("[]")):
        return f"{name}.{LOCAL}{port}"
    return f"{name}.{domain}{port}" if domain and hostname != TUNNEL_HOST else None


def build_safe_location(origin: str, path: str) -> str:
    """Return the `Location` that leads to a path and query of this origin. Other texts lead to its first page."""
    if not path.startswith("/") or not path.isprintable():
        return "/"
    # Alone, such a path would name another host.
    return (origin if path.startswith(("//", "/\\")) else "") + quote(path, safe=punctuation)
