"""The HTTPS transport between sites: it posts each envelope to a known address with a verified certificate.

Security does not depend on it, because envelopes and answers are signed, but privacy does. So certificates are always
verified, redirections are not followed, and unencrypted HTTP leaves this machine only if the operator allows it.
"""

from __future__ import annotations

import hashlib
import json
import os
import re
import socket
import ssl
import threading
import time
from collections.abc import Mapping
from typing import Any

import httpx

from capabilities.config.numbers import NUMBERS
from node.peers.rules.addresses import PIN_MARK, validate_site_url
from node.peers.rules.delivery import (
    DeliveryStep,
    RefusedThere,
    ResponseBytes,
    Unreachable,
    classify_connection_error,
    is_unknown_host_error,
)
from node.workers.stopping import shut_down_socket_on_stop


class PinnedContext(ssl.SSLContext):
    """Accepts exactly one certificate, whatever name or authority it contains."""

    pin: str

    def wrap_socket(self, *args: Any, **options: Any) -> ssl.SSLSocket:
        """Do the TLS handshake and check the certificate before any data is sent."""
        link = super().wrap_socket(*args, **options)
        try:
            self.check(link.getpeercert(binary_form=True))
        except ssl.SSLCertVerificationError:
            link.close()
            raise
        return link

    def check(self, certificate: bytes | None) -> None:
        """Raise SSLCertVerificationError unless this is the certificate."""
        shown = hashlib.sha256(certificate or b"").hexdigest()
        if shown != self.pin:
            raise ssl.SSLCertVerificationError(
                f"its certificate is {shown[:16]}.., the one in its signed record is {self.pin[:16]}..; "
                "a new certificate is accepted as soon as a newer record of the site names it"
            )


class PinnedObject(ssl.SSLObject):
    """The TLS connection of an event loop, which does not use `wrap_socket`. It makes the same check."""

    def do_handshake(self) -> None:
        """Do the TLS handshake and check the certificate before any data is sent."""
        super().do_handshake()
        assert isinstance(self.context, PinnedContext)
        self.context.check(self.getpeercert(binary_form=True))


def pinned_context(pin: str) -> PinnedContext:
    """Return a context for the certificate whose SHA-256 in hex is `pin`."""
    context = PinnedContext(ssl.PROTOCOL_TLS_CLIENT)
    context.pin = pin
    context.sslobject_class = PinnedObject
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    return context


WIDTH_FIRST_BYTES = 16_384
# Error numbers of the system. The words after them say the same.
ERRNO = re.compile(r"\[Errno -?\d+\] ")
SAYS: dict[DeliveryStep, str] = {
    "resolve": "the name does not resolve",
    "connect": "no connection",
    "tls": "no secure connection",
}


def plain_allowed() -> bool:
    """Say whether the operator allows plain HTTP to other machines."""
    return os.environ.get("DMS_PEER_PLAIN_HTTP", "").lower() in ("1", "true", "yes", "on")


def traced(event: str, facts: Mapping[str, Any]) -> None:
    """Have each new connection cut when the worker stops. This is a callback for the extension `trace` of httpcore."""
    if event.endswith((".connect_tcp.complete", ".start_tls.complete")):
        shut_down_socket_on_stop(facts["return_value"].get_extra_info("socket"))


def _traced_to_site(event: str, facts: Mapping[str, Any]) -> None:
    """As `traced`, and have the kernel end the connection when the other machine acknowledges nothing.

    On a kept connection, a machine that has vanished would otherwise look like a site that is only slow.
    """
    traced(event, facts)
    if event.endswith(".connect_tcp.complete"):
        link, limit_ms = facts["return_value"].get_extra_info("socket"), NUMBERS.peer_unacknowledged_s * 1000
        link.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, int(limit_ms))


class Https:
    """Connection pools of this process: one for all public certificates, one for each self-signed. Thread-safe."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._clients: dict[str, httpx.Client] = {}

    def send_envelope(
        self, envelope: bytes, address: str, verb: str, timeout_s: float, connect_s: float
    ) -> bytes:
        """Post the envelope and return the answer."""
        headers = {"Content-Type": "application/json"}
        return self._ask(
            "POST", address, f"/actor/{verb}", timeout_s, connect_s, content=envelope, headers=headers
        )

    def handle(self, address: str, timeout_s: float) -> bytes:
        """Return the handle of the site's node."""
        return self._ask("GET", address, "/actor/handle", timeout_s, NUMBERS.peer_connect_timeout_s)

    def measure_bandwidth_kbps(self, address: str, timeout_s: float) -> float:
        """Measure the bandwidth with growing amounts of data, which the other site discards.

        A new connection is slow at first, so the best result counts.
        """
        ends_at, long_ago = time.monotonic() + timeout_s, time.monotonic() + NUMBERS.edge_width_s
        size, best = WIDTH_FIRST_BYTES, 0.0
        while True:
            begin = time.perf_counter()
            left_s = max(0.1, ends_at - time.monotonic())
            self._ask("POST", address, "/actor/width", left_s, left_s, content=os.urandom(size))
            best = max(best, size * 8 / 1000 / (time.perf_counter() - begin))
            if time.monotonic() > min(long_ago, ends_at):
                return best
            size = min(4 * size, NUMBERS.request_max_bytes)

    def _http(self, pin: str) -> httpx.Client:
        with self._lock:
            client = self._clients.pop(pin, None)
            if client is None:
                if len(self._clients) >= NUMBERS.peer_connections_max:
                    # Close the client that was used longest ago, with any request that it still handles.
                    self._clients.pop(next(iter(self._clients))).close()
                client = httpx.Client(
                    headers={"Accept": "application/json", "User-Agent": "dms-site"},
                    verify=trust_of(pin),
                    follow_redirects=False,
                    trust_env=bool(os.environ.get("DMS_PEER_PROXY_FROM_ENV")),
                    limits=httpx.Limits(
                        max_connections=NUMBERS.peer_connections_max,
                        max_keepalive_connections=NUMBERS.peer_connections_kept_max,
                        keepalive_expiry=NUMBERS.peer_connection_kept_s,
                    ),
                )
            self._clients[pin] = client
            return client

    def _ask(
        self, method: str, address: str, path: str, timeout_s: float, connect_s: float, **options: Any
    ) -> bytes:
        pin = address.partition(PIN_MARK)[2]
        site = validate_site_url(address, allow_http=plain_allowed())
        patience = httpx.Timeout(timeout_s, connect=min(timeout_s, connect_s))
        began = time.monotonic()
        try:
            with self._http(pin).stream(
                method,
                f"{site}/api/v1{path}",
                timeout=patience,
                extensions={"trace": _traced_to_site},
                **options,
            ) as response:
                source = _source(response)
                body = _bounded(response, site, began + timeout_s)
        except (httpx.ConnectError, httpx.ConnectTimeout, httpx.PoolTimeout) as fault:
            step = classify_connection_error(fault)
            said = ERRNO.sub("", str(fault)) or type(fault).__name__
            raise Unreachable(
                step,
                f"{site} cannot be reached: {SAYS[step]} ({said})",
                address=site,
                again=True,
                lasting=step == "tls" or is_unknown_host_error(fault),
            ) from None
        except httpx.TimeoutException:
            waited_s = min(timeout_s, time.monotonic() - began)
            raise Unreachable(
                "answer", f"{site} did not answer within {waited_s:.0f} s", address=site
            ) from None
        except (httpx.HTTPError, httpx.InvalidURL) as fault:
            raise Unreachable("answer", f"the connection to {site} broke: {fault}", address=site) from None
        body = _checked(response, body, site)
        return ResponseBytes.from_origin(body, response.url.host, source) if source else body


def trust_of(pin: str) -> ssl.SSLContext:
    """Return the TLS context for a site: for the certificate with this fingerprint, else for public authorities."""
    if pin:
        return pinned_context(pin)
    trust = httpx.create_ssl_context()
    if authorities := os.environ.get("DMS_PEER_CA"):
        trust.load_verify_locations(authorities)
    return trust


def _source(response: httpx.Response) -> str:
    """Return the IP address at the other end of an open response; empty if that may be the operator's proxy."""
    stream = response.extensions.get("network_stream")
    if stream is None or os.environ.get("DMS_PEER_PROXY_FROM_ENV"):
        return ""
    try:
        return str(stream.get_extra_info("server_addr")[0])
    except OSError:  # the other side has closed the connection already
        return ""


def _bounded(response: httpx.Response, site: str, ends_at: float) -> bytes:
    """Return the body; Unreachable when it is too large or too slow."""
    parts: list[bytes] = []
    size = 0
    for part in response.iter_bytes():
        size += len(part)
        if size > NUMBERS.peer_answer_max_bytes:
            raise Unreachable(
                "http", f"{site} answers with more than {NUMBERS.peer_answer_max_bytes} bytes", address=site
            )
        if time.monotonic() > ends_at:
            raise Unreachable("answer", f"{site} did not finish its answer in time", address=site)
        parts.append(part)
    return b"".join(parts)


def _checked(response: httpx.Response, body: bytes, site: str) -> bytes:
    status = response.status_code
    if status == httpx.codes.OK:
        return body
    try:
        document = json.loads(body)
    except ValueError:
        document = None
    if isinstance(document, dict) and str(document.get("type", "")).startswith("urn:dms:problem:"):
        if status in (httpx.codes.TOO_MANY_REQUESTS, httpx.codes.SERVICE_UNAVAILABLE):
            detail = f"{site} takes no messages at the moment: {document.get('detail')}"
            raise Unreachable("http", detail, address=site, again=True)
        raise RefusedThere(document, f"the site at {site}", signed=False, status=status)
    if status == httpx.codes.REQUEST_TIMEOUT:
        raise Unreachable("answer", f"{site} gave no answer before the message expired", address=site)
    again = status in (httpx.codes.BAD_GATEWAY, httpx.codes.SERVICE_UNAVAILABLE)
    said = f"{status} {response.reason_phrase}".strip()
    raise Unreachable("http", f"{site} answered {said}, unlike a DMS site", address=site, again=again)
