"""The client gets its connections here, with proxies and certificates, and its bodies and words for faults."""

from __future__ import annotations

import json
import os
import ssl
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Any
from urllib.parse import unquote, urlencode
from urllib.request import getproxies, proxy_bypass

from urllib3 import PoolManager, ProxyManager, exceptions
from urllib3.util import make_headers, parse_url

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal

Params = Mapping[str, Any]
CHUNK_BYTES = 1 << 16
# Logs and uploads run in several threads.
KEPT_CONNECTIONS = 20


@dataclass(frozen=True, slots=True)
class RequestBody:
    """The body of a request. The time limit for sending applies to each piece of `content`."""

    content: Iterable[bytes]
    size: int
    content_type: str

    @classmethod
    def from_bytes(cls, data: bytes, content_type: str) -> RequestBody:
        """Return the body with these bytes."""
        pieces = (data[at : at + CHUNK_BYTES] for at in range(0, len(data), CHUNK_BYTES))
        return cls(pieces, len(data), content_type)

    @classmethod
    def from_json(cls, document: Mapping[str, Any]) -> RequestBody:
        """Return the body with a JSON object."""
        text = json.dumps(document, ensure_ascii=False, separators=(",", ":"), allow_nan=False)
        return cls.from_bytes(text.encode(), "application/json")


def encode_query(params: Params) -> str:
    """Return the query of an address with its question mark. A list repeats its name."""

    def encode_value(value: object) -> object:
        return "" if value is None else json.dumps(value) if isinstance(value, bool) else value

    query = urlencode({name: encode_value(value) for name, value in params.items()}, doseq=True)
    return f"?{query}" if query else ""


def create_connection_pool(url: str, trust: ssl.SSLContext | bool, *, direct: bool) -> PoolManager:
    """Return a pool for the site at `url`. Unless `direct`, it uses the proxy that the environment names."""
    options: dict[str, Any] = {"retries": False, "maxsize": KEPT_CONNECTIONS}
    if isinstance(trust, ssl.SSLContext):
        options["ssl_context"] = trust
        if not trust.check_hostname:
            options["assert_hostname"] = False
    elif file := os.environ.get("SSL_CERT_FILE"):
        options["ca_certs"] = file
    elif folder := os.environ.get("SSL_CERT_DIR"):
        options["ca_cert_dir"] = folder
    else:
        import certifi  # the home's own site needs no time for this

        options["ca_certs"] = certifi.where()
    site, proxies = parse_url(url), {} if direct else getproxies()
    proxy_url = proxies.get(site.scheme or "") or proxies.get("all")
    if not proxy_url or proxy_bypass(f"{(site.host or '').strip('[]')}:{site.port or ''}"):
        return PoolManager(**options)
    proxy = parse_url(proxy_url if "://" in proxy_url else f"http://{proxy_url}")
    login = make_headers(proxy_basic_auth=unquote(proxy.auth)) if proxy.auth else None
    return ProxyManager(proxy.url, proxy_headers=login, **options)


def translate_http_error(error: exceptions.HTTPError, url: str) -> Refusal:
    """Return the refusal for a failed exchange with the site at `url`."""
    cause: BaseException = error
    while inner := cause.__cause__ or next(
        (argument for argument in cause.args if isinstance(argument, Exception)), None
    ):
        cause = inner
    if isinstance(cause, TimeoutError):
        return Refusal("timed_out", f"{url} did not answer in time", hint=f"{DMS} status shows its state")
    if isinstance(cause, ConnectionRefusedError):
        return Refusal(
            "connection_refused",
            f"{url} refuses the connection",
            hint="check that the site runs there and that this is its port",
        )
    if isinstance(error, exceptions.ProtocolError | exceptions.DecodeError):
        return Refusal("connection_lost", f"the connection to {url} broke: {cause}", hint="try again")
    return Refusal(
        "unreachable",
        f"{url} cannot be reached: {cause}",
        hint="check the host name, the scheme (http or https) and the network",
    )
