"""The client's connections to a site, with their proxies, certificates, bodies and error messages."""

import json
import os
import socket
import ssl
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from typing import Any
from urllib.parse import unquote, urlencode
from urllib.request import getproxies, proxy_bypass

from urllib3 import BaseHTTPResponse, HTTPConnectionPool, PoolManager, ProxyManager, Timeout, exceptions
from urllib3.connection import HTTPConnection
from urllib3.exceptions import LocationParseError
from urllib3.util import Url, make_headers, parse_url
lazy import certifi

from capabilities.rules.certificate_pins import PIN_MARK, PinMismatchError, PinnedContext
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from dmsweb.client.errors import suggest_site_check

Params = Mapping[str, Any]
CHUNK_BYTES = 1 << 16
# The limit for a document or a message that is held in memory. A few kilobytes of gzip could otherwise fill it.
RESPONSE_MAX_BYTES = 64 << 20
# Logs and uploads run in several threads.
KEPT_CONNECTIONS = 20
CERTIFICATE_CHANGED = "certificate_changed"
CERTIFICATE_UNTRUSTED = "certificate_untrusted"
# How the versions of OpenSSL report an answer in plain text.
PLAIN_TEXT_REASONS = ("WRONG_VERSION_NUMBER", "RECORD_LAYER_FAILURE")
# OpenSSL's X509_V_ERR codes for a certificate that is not yet or no longer valid, and for one of another host.
INVALID_TIME_CODES = (9, 10)
OTHER_HOST_CODES = (62, 64)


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


def read_whole_body(response: BaseHTTPResponse) -> bytes:
    """Return the decoded body of a response. Raise Refusal if it is too large for the memory."""
    body = bytearray()
    while chunk := response.read(CHUNK_BYTES):
        body += chunk
        if len(body) > RESPONSE_MAX_BYTES:
            response.close()
            raise Refusal(
                "unexpected_response", f"the site's response has more than {RESPONSE_MAX_BYTES >> 20} MiB"
            )
    return bytes(body)


def encode_query(params: Params) -> str:
    """Return the query of an address with its question mark. A list repeats its name."""

    def encode_value(value: object) -> object:
        return "" if value is None else json.dumps(value) if isinstance(value, bool) else value

    query = urlencode({name: encode_value(value) for name, value in params.items()}, doseq=True)
    return f"?{query}" if query else ""


def locate_authorities() -> tuple[str | None, str | None]:
    """Return the file or the folder with the trusted certificate authorities. Raise Refusal if the file is missing."""
    if file := os.environ.get("SSL_CERT_FILE"):
        if not os.access(file, os.R_OK):
            detail = f"SSL_CERT_FILE names {file}, which cannot be read"
            raise Refusal("bad_authorities", detail, hint="correct the variable, or unset it")
        return file, None
    if folder := os.environ.get("SSL_CERT_DIR"):
        return None, folder
    return certifi.where(), None


def create_connection_pool(url: str, trust: ssl.SSLContext | bool, proxy: Proxy | None = None) -> PoolManager:
    """Return a pool for the site at `url`."""
    options: dict[str, Any] = {"retries": False, "maxsize": KEPT_CONNECTIONS}
    if isinstance(trust, ssl.SSLContext):
        options["ssl_context"] = trust
        if not trust.check_hostname:
            options["assert_hostname"] = False
    elif url.lower().startswith("https:") or (proxy and proxy.address.scheme == "https"):
        options["ca_certs"], options["ca_cert_dir"] = locate_authorities()
    if isinstance(trust, PinnedContext):
        # Without the fingerprint, urllib3 prints a warning about an unverified connection.
        options |= {"assert_fingerprint": trust.pin, "cert_reqs": ssl.CERT_REQUIRED}
    if proxy is None:
        return PoolManager(**options)
    login = make_headers(proxy_basic_auth=unquote(proxy.address.auth)) if proxy.address.auth else None
    return ProxyManager(proxy.address.url, proxy_headers=login, **options)


def create_tunnel_pool(open_tunnel: Callable[[], socket.socket]) -> PoolManager:
    """Return a pool that gets its sockets from `open_tunnel`, whatever the address of a request."""

    class TunnelConnection(HTTPConnection):
        def connect(self) -> None:
            self.sock = open_tunnel()
            self.sock.settimeout(Timeout.resolve_default_timeout(self.timeout))

    class TunnelPool(HTTPConnectionPool):
        ConnectionCls = TunnelConnection

    pool = PoolManager(retries=False, maxsize=KEPT_CONNECTIONS)
    pool.pool_classes_by_scheme = {"http": TunnelPool}
    return pool


def translate_certificate_error(error: ssl.SSLCertVerificationError, url: str) -> Refusal:
    """Return the refusal for a certificate that failed its check. That of a changed one has its `fingerprint`."""
    if isinstance(error, PinMismatchError):
        return Refusal(
            CERTIFICATE_CHANGED,
            f"the certificate of {url} has the fingerprint {error.fingerprint}, but {error.pin} is expected. "
            "Either the site has a new certificate, or somebody intercepts the connection",
            hint=f"ask the site's administrator for its current login link, and use that for {DMS} login or DMS_URL",
            fingerprint=error.fingerprint,
        )
    verify_code = getattr(error, "verify_code", None)
    if verify_code in INVALID_TIME_CODES:
        hint = "check this machine's clock; if it is right, the site needs a new certificate"
    elif verify_code in OTHER_HOST_CODES:
        hint = f"use the host name for which it was issued, or end the address in {PIN_MARK}FINGERPRINT"
    else:
        hint = (
            f"if it is self-signed, run {DMS} login {url}, or end the address in {PIN_MARK}FINGERPRINT; "
            "for an authority of your own, set SSL_CERT_FILE"
        )
    return Refusal(
        CERTIFICATE_UNTRUSTED,
        f"the certificate of {url} is not trusted: {getattr(error, 'verify_message', error)}",
        hint=hint,
    )


def build_timeout_refusal(url: str) -> Refusal:
    """Return the refusal for a site that has not answered in time."""
    return Refusal("timed_out", f"{url} did not answer in time", hint=suggest_site_check())


def build_proxy_refusal(proxy: Proxy, url: str, cause: object) -> Refusal:
    """Return the refusal for a proxy that does not answer, or does not pass a request on to the site at `url`."""
    return Refusal("unreachable", f"the proxy {proxy} failed on the way to {url}: {cause}", hint=proxy.hint)


def translate_http_error(error: exceptions.HTTPError, url: str, proxy: Proxy | None) -> Refusal:
    """Return the refusal for a failed exchange with the site at `url`."""
    cause: BaseException = error
    while inner := cause.__cause__ or next(
        (argument for argument in cause.args if isinstance(argument, Exception)), None
    ):
        cause = inner
    is_broken = isinstance(error, exceptions.ProtocolError | exceptions.DecodeError)
    if proxy and isinstance(error, exceptions.ProxyError):
        # urllib3 also blames the proxy for a connection that breaks after the request was sent.
        is_broken = isinstance(cause, ConnectionResetError)
        if not is_broken:
            return build_proxy_refusal(proxy, url, cause)
    if is_broken and not isinstance(cause, TimeoutError):
        route = f" through the proxy {proxy}" if proxy else ""
        return Refusal("connection_lost", f"the connection to {url}{route} broke: {cause}", hint="try again")
    return translate_connection_error(cause, url)


def translate_connection_error(cause: BaseException, url: str) -> Refusal:
    """Return the refusal for an error of the operating system or of TLS on the way to the site at `url`."""
    if isinstance(cause, ssl.SSLCertVerificationError):
        return translate_certificate_error(cause, url)
    if isinstance(cause, TimeoutError):
        return build_timeout_refusal(url)
    if isinstance(cause, ConnectionRefusedError):
        return Refusal(
            "connection_refused",
            f"{url} refuses the connection",
            hint="check that the site runs there and that this is its port",
        )
    if isinstance(cause, socket.gaierror):
        detail = f"the host name of {url} cannot be resolved: {cause.strerror}"
        return Refusal("unreachable", detail, hint="check its spelling, and this machine's network and DNS")
    if isinstance(cause, ssl.SSLError) and getattr(cause, "reason", None) in PLAIN_TEXT_REASONS:
        hint = "check the port, or begin the address with http:// if the site has no certificate"
        return Refusal("unreachable", f"{url} does not answer with TLS", hint=hint)
    return Refusal(
        "unreachable",
        f"{url} cannot be reached: {cause}",
        hint="check the host name, the scheme (http or https) and the network",
    )


@dataclass(frozen=True, slots=True)
class Proxy:
    """A proxy, and the environment variable that names it."""

    address: Url
    variable: str

    def __str__(self) -> str:
        """Return the address without its login, for messages."""
        return f"{self.address.scheme}://{self.address.netloc}"

    @property
    def hint(self) -> str:
        """The advice for a failure of this proxy."""
        return _build_hint(self.variable)


def find_proxy(site_url: str) -> Proxy | None:
    """Return the proxy for a site, or None for a direct connection. Raise Refusal if it cannot be used."""
    site, proxies = parse_url(site_url), getproxies()
    scheme = site.scheme if site.scheme in proxies else "all"
    if scheme not in proxies or proxy_bypass(f"{(site.host or '').strip('[]')}:{site.port or ''}"):
        return None
    proxy_url, variable = proxies[scheme], f"{scheme}_proxy"
    try:
        address = parse_url(proxy_url if "://" in proxy_url else f"http://{proxy_url}")
    except LocationParseError:
        address = Url()
    if address.scheme not in ("http", "https") or not address.host:
        # The value may hold a password, so it is not shown.
        detail = f"{variable} is not the address of an HTTP proxy, such as http://proxy.example.org:3128"
        raise Refusal("bad_proxy", detail, hint=_build_hint(variable))
    return Proxy(address, variable)


def _build_hint(variable: str) -> str:
    return f"check the variable {variable} or {variable.upper()}, or add the site's host to no_proxy"
