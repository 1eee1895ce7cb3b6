"""The HTTPS transport between sites: it posts each envelope to a known address with a verified certificate.

Security does not depend on it, because envelopes and answers are signed, but privacy does. So certificates are always
verified, redirections are not followed, and unencrypted HTTP leaves this machine only if the operator allows it.
"""

import json
import os
import re
import socket
import ssl
import threading
import time
from collections.abc import Callable, Iterable, Mapping
from typing import Any

import httpx

from capabilities.config.numbers import NUMBERS
from capabilities.rules.certificate_pins import PIN_MARK, build_pinned_context
from node.peers.rules.addresses import is_plain_http_allowed, validate_site_url
from node.peers.rules.delivery import (
    DeliveryStep,
    RefusedThere,
    ResponseBytes,
    Unreachable,
    classify_connection_error,
    is_unknown_host_error,
)
from node.workers.stopping import shut_down_socket_on_stop

BANDWIDTH_FIRST_BYTES = 16_384
# Error numbers of the system. The words after them say the same.
ERRNO = re.compile(r"\[Errno -?\d+\] ")
STEP_DESCRIPTIONS: dict[DeliveryStep, str] = {
    "resolve": "the name does not resolve",
    "connect": "no connection",
    "tls": "no secure connection",
}


def track_new_connection(event: str, facts: Mapping[str, Any]) -> None:
    """Have each new connection cut when the worker stops. This is a callback for the extension `trace` of httpcore."""
    if event.endswith((".connect_tcp.complete", ".start_tls.complete")):
        shut_down_socket_on_stop(facts["return_value"].get_extra_info("socket"))


def _track_site_connection(event: str, facts: Mapping[str, Any]) -> None:
    """As `track_new_connection`, and have the kernel end the connection when the other machine acknowledges nothing.

    On a kept connection, a machine that has vanished would otherwise look like a site that is only slow.
    """
    track_new_connection(event, facts)
    if event.endswith(".connect_tcp.complete"):
        link, limit_ms = facts["return_value"].get_extra_info("socket"), NUMBERS.peer_unacknowledged_s * 1000
        link.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, int(limit_ms))


class HttpsTransport:
    """Connection pools of this process: one for all public certificates, one for each self-signed. Thread-safe."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._clients: dict[str, httpx.Client] = {}

    def send_envelope(
        self, envelope: bytes, address: str, verb: str, timeout_s: float, connect_s: float
    ) -> bytes:
        """Post the envelope and return the answer."""
        headers = {"Content-Type": "application/json"}
        try:
            return self._request(
                "POST", address, f"/actor/{verb}", timeout_s, connect_s, content=envelope, headers=headers
            )
        except RefusedThere as refusal:
            # The right site would refuse an invocation of an unknown inbox in a signed reply.
            if verb != "invoke" or refusal.code != "unknown_receiver":
                raise
        # At an address such as 127.0.0.1, this site has answered itself. Other addresses may still work.
        site = address.partition(PIN_MARK)[0]
        raise Unreachable(
            "protocol", f"another site answers at {site}", address=site, again=True, lasting=True
        )

    def handle(self, address: str, timeout_s: float) -> bytes:
        """Return the handle of the site's node."""
        return self._request("GET", address, "/actor/handle", timeout_s, NUMBERS.peer_connect_timeout_s)

    def measure_bandwidth_kbps(self, address: str, timeout_s: float) -> float:
        """Measure the bandwidth with data that the other site discards."""
        return measure_upload_kbps(
            lambda data, left_s: self._request("POST", address, "/actor/width", left_s, left_s, content=data),
            timeout_s,
        )

    def _get_client(self, pin: str) -> httpx.Client:
        with self._lock:
            client = self._clients.pop(pin, None)
            if client is None:
                if len(self._clients) >= NUMBERS.peer_connections_max:
                    # Close the client that was used longest ago, with any request that it still handles.
                    self._clients.pop(next(iter(self._clients))).close()
                client = httpx.Client(
                    headers={"Accept": "application/json", "User-Agent": "dms-site"},
                    verify=build_site_tls_context(pin),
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

    def _request(
        self, method: str, address: str, path: str, timeout_s: float, connect_s: float, **options: Any
    ) -> bytes:
        pin = address.partition(PIN_MARK)[2]
        site = validate_site_url(address, allow_http=is_plain_http_allowed())
        timeout = httpx.Timeout(timeout_s, connect=min(timeout_s, connect_s))
        started_at = time.monotonic()
        try:
            with self._get_client(pin).stream(
                method,
                f"{site}/api/v1{path}",
                timeout=timeout,
                extensions={"trace": _track_site_connection},
                **options,
            ) as response:
                source = _get_remote_ip(response)
                body = read_bounded_body(response.iter_bytes(), site, started_at + timeout_s)
        except (httpx.ConnectError, httpx.ConnectTimeout, httpx.PoolTimeout) as error:
            step = classify_connection_error(error)
            detail = ERRNO.sub("", str(error)) or type(error).__name__
            raise Unreachable(
                step,
                f"{site} cannot be reached: {STEP_DESCRIPTIONS[step]} ({detail})",
                address=site,
                again=True,
                lasting=step == "tls" or is_unknown_host_error(error),
            ) from None
        except httpx.TimeoutException:
            waited_s = min(timeout_s, time.monotonic() - started_at)
            raise Unreachable(
                "answer", f"{site} did not answer within {waited_s:.0f} s", address=site
            ) from None
        except (httpx.HTTPError, httpx.InvalidURL) as error:
            raise Unreachable("answer", f"the connection to {site} broke: {error}", address=site) from None
        body = require_success(response.status_code, body, site)
        return ResponseBytes.from_origin(body, response.url.host, source) if source else body


def measure_upload_kbps(post: Callable[[bytes, float], object], timeout_s: float) -> float:
    """Call `post` with growing amounts of data and the time that is left, and return the best rate.

    The best one counts, because a new connection is slow at first.
    """
    ends_at, measure_until = time.monotonic() + timeout_s, time.monotonic() + NUMBERS.edge_width_s
    size, best = BANDWIDTH_FIRST_BYTES, 0.0
    while True:
        started_at = time.perf_counter()
        post(os.urandom(size), max(0.1, ends_at - time.monotonic()))
        best = max(best, size * 8 / 1000 / (time.perf_counter() - started_at))
        if time.monotonic() > min(measure_until, ends_at):
            return best
        size = min(4 * size, NUMBERS.request_max_bytes)


def build_site_tls_context(pin: str) -> ssl.SSLContext:
    """Return the TLS context for a site: for the certificate with this fingerprint, else for public authorities."""
    if pin:
        return build_pinned_context(pin)
    trust = httpx.create_ssl_context()
    if authorities := os.environ.get("DMS_PEER_CA"):
        trust.load_verify_locations(authorities)
    return trust


def _get_remote_ip(response: httpx.Response) -> str:
    """Return the IP address at the other end of an open response; empty if that may be the operator's proxy."""
    stream = response.extensions.get("network_stream")
    if stream is None or os.environ.get("DMS_PEER_PROXY_FROM_ENV"):
        return ""
    try:
        return str(stream.get_extra_info("server_addr")[0])
    except OSError:  # the other side has closed the connection already
        return ""


def read_bounded_body(pieces: Iterable[bytes], site: str, ends_at: float) -> bytes:
    """Return the body; Unreachable when it is too large or too slow."""
    parts: list[bytes] = []
    size = 0
    for part in pieces:
        size += len(part)
        if size > NUMBERS.peer_answer_max_bytes:
            raise Unreachable(
                "http", f"{site} answers with more than {NUMBERS.peer_answer_max_bytes} bytes", address=site
            )
        if time.monotonic() > ends_at:
            raise Unreachable("answer", f"{site} did not finish its answer in time", address=site)
        parts.append(part)
    return b"".join(parts)


def require_success(status: int, body: bytes, site: str) -> bytes:
    """Return the body of a successful response. Otherwise raise RefusedThere or Unreachable."""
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
    status_line = f"{status} {httpx.codes.get_reason_phrase(status)}".strip()
    raise Unreachable("http", f"{site} answered {status_line}, unlike a DMS site", address=site, again=again)
