"""Connections to web servers that a user names, for downloads.

The node reaches more than a container does: its own loopback addresses, the network of its owner, and the metadata
service of a cloud. A download therefore connects only to public addresses, whatever a name or a redirection says.
"""

import os
import socket
import ssl
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from typing import Final
from urllib.parse import urljoin, urlsplit

import httpcore

from capabilities.rules.hosts import is_public
from capabilities.rules.refusal import Refusal
from workers.transport.https import track_new_connection

# Names of hosts, separated by commas, that may have private addresses.
ALLOWED_VARIABLE: Final = "DMS_DOWNLOAD_HOSTS"
REDIRECTIONS: Final = frozenset({301, 302, 303, 307, 308})
REDIRECTIONS_MAX: Final = 8
TIMEOUTS: Final = {"connect": 15.0, "read": 60.0, "write": 15.0, "pool": 15.0}


def _is_allowed(host: str) -> bool:
    return host.lower() in map(str.strip, os.environ.get(ALLOWED_VARIABLE, "").lower().split(","))


def can_send_login(url: str) -> bool:
    """Say whether a request may have a login: it is encrypted, or goes to a host that the node's owner has named."""
    parts = urlsplit(url)
    return parts.scheme == "https" or bool(parts.hostname and _is_allowed(parts.hostname))


class PublicAddressBackend(httpcore.SyncBackend):
    """Connects to the address that it has checked, so that a second answer of the name server changes nothing."""

    def connect_tcp(
        self,
        host: str,
        port: int,
        timeout: float | None = None,
        local_address: str | None = None,
        socket_options: Iterable[httpcore.SOCKET_OPTION] | None = None,
    ) -> httpcore.NetworkStream:
        """Return a connection; raise Refusal if the host has no public address."""
        try:
            rows = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)
        except (OSError, UnicodeError) as error:
            raise httpcore.ConnectError(f"the name {host} does not resolve: {error}") from error
        addresses = list(dict.fromkeys(str(row[4][0]) for row in rows))
        usable = (
            addresses if _is_allowed(host) else [candidate for candidate in addresses if is_public(candidate)]
        )
        if not usable:
            raise Refusal(
                "private_address",
                f"{host} has the address {addresses[0]}, which is not public",
                status=403,
                hint=f"the machine's owner can allow it: {ALLOWED_VARIABLE}={host}",
            )
        for address in usable[:-1]:
            try:
                return super().connect_tcp(address, port, timeout, local_address, socket_options)
            except httpcore.ConnectError, httpcore.ConnectTimeout:
                continue
        return super().connect_tcp(usable[-1], port, timeout, local_address, socket_options)


@contextmanager
def open_public_url(
    url: str, headers: Mapping[str, str], body: bytes | None = None, *, login: str = ""
) -> Iterator[httpcore.Response]:
    """Give the answer to a GET request, or to a POST of `body`, after all redirections. It is not read yet.

    `login` is an Authorization header. Only the host and port of `url` get it.
    """
    server = urlsplit(url).netloc.lower()
    with httpcore.ConnectionPool(
        ssl_context=ssl.create_default_context(), network_backend=PublicAddressBackend()
    ) as pool:
        for _ in range(REDIRECTIONS_MAX):
            request_headers = [("User-Agent", "dmsweb"), *headers.items()]
            if login and urlsplit(url).netloc.lower() == server and can_send_login(url):
                request_headers.append(("Authorization", login))
            method = "GET" if body is None else "POST"
            with pool.stream(
                method,
                url,
                headers=request_headers,
                content=body,
                extensions={"timeout": TIMEOUTS, "trace": track_new_connection},
            ) as response:
                if response.status not in REDIRECTIONS:
                    yield response
                    return
                url = urljoin(url, get_response_header(response, "location"))
                if urlsplit(url).scheme not in ("http", "https"):
                    raise Refusal("download_failed", f"it leads to {url[:200]!r}, which is no web address")
    raise Refusal("download_failed", f"it leads to more than {REDIRECTIONS_MAX} other addresses")


def get_response_header(response: httpcore.Response, name: str) -> str:
    """Return a header of an answer; an empty text if there is none."""
    return next(
        (value.decode("latin-1") for key, value in response.headers if key.lower() == name.encode()), ""
    )
