"""Sends a webhook to a public address. It follows no redirection, and reads nothing but the head of the answer."""

import base64
import socket
import ssl
import threading
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from http import HTTPStatus
from typing import Any
from urllib.parse import unquote, urlsplit

import httpcore
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from node.notices.rules.outbound import (
    DeliveryOutcome,
    DeliveryTarget,
    OutboundNotice,
    build_signed_webhook_headers,
)
from node.workers.stopping import raise_if_stopping, shut_down_socket_on_stop
from workers.uploads.web import PublicAddressBackend, get_response_header

NETWORK_ERRORS = (httpcore.NetworkError, httpcore.TimeoutException, httpcore.ProtocolError)


def send_webhook(target: DeliveryTarget, letter: OutboundNotice) -> DeliveryOutcome:
    """Post the signed letter."""
    parts = urlsplit(target.address)
    headers = {
        "Host": parts.netloc.rpartition("@")[2],
        "User-Agent": "dmsweb",
        "Content-Type": "application/json",
    }
    headers |= build_signed_webhook_headers(letter, target.secrets, timezone.now())
    if parts.username:
        login = unquote(f"{parts.username}:{parts.password or ''}").encode()
        headers["Authorization"] = f"Basic {base64.b64encode(login).decode()}"
    # httpcore's own parser would drop the end of a path such as /hook;v=1.
    path = (parts.path or "/") + (f"?{parts.query}" if parts.query else "")
    url = httpcore.URL(scheme=parts.scheme, host=parts.hostname or "", port=parts.port, target=path)
    limit_s = NUMBERS.notice_timeout_s
    timeouts = dict.fromkeys(("connect", "read", "write"), limit_s)
    try:
        with (
            _cut_after(limit_s) as trace,
            httpcore.ConnectionPool(
                ssl_context=ssl.create_default_context(), network_backend=PublicAddressBackend()
            ) as pool,
            pool.stream(
                "POST",
                url,
                headers=list(headers.items()),
                content=letter.payload(),
                extensions={"timeout": timeouts, "trace": trace},
            ) as response,
        ):
            return _interpret_status(response.status, get_response_header(response, "retry-after"))
    except Refusal as refusal:
        return DeliveryOutcome(False, refusal.detail_with_hint)
    except httpcore.ConnectError as error:
        raise_if_stopping()
        return DeliveryOutcome(False, f"no connection: {error}")
    except NETWORK_ERRORS:
        # The library's words may quote what the receiver has sent.
        raise_if_stopping()
        return DeliveryOutcome(False, f"no valid answer within {limit_s:g} s")


def _interpret_status(status: int, retry_after: str) -> DeliveryOutcome:
    detail = f"status {status}"
    if status == HTTPStatus.GONE:
        return DeliveryOutcome(
            False, f"{detail}: the receiver wants no more, so the channel is off", gone=True
        )
    if HTTPStatus.MULTIPLE_CHOICES <= status < HTTPStatus.BAD_REQUEST:
        return DeliveryOutcome(False, f"{detail}: a webhook follows no redirection, so add the final address")
    wait_s = float(retry_after) if retry_after.isdecimal() else 0.0
    return DeliveryOutcome(HTTPStatus.OK <= status < HTTPStatus.MULTIPLE_CHOICES, detail, wait_s=wait_s)


@contextmanager
def _cut_after(seconds: float) -> Iterator[Callable[[str, Mapping[str, Any]], None]]:
    """Give a `trace` for httpcore that cuts the connection in time: each byte of a slow answer restarts a timeout."""
    with ExitStack() as stack:

        def trace(event: str, facts: Mapping[str, Any]) -> None:
            if event.endswith(".connect_tcp.complete"):
                # TLS takes the original socket over.
                link = stack.enter_context(facts["return_value"].get_extra_info("socket").dup())
                shut_down_socket_on_stop(link)
                timer = threading.Timer(seconds, _cut, [link])
                timer.name, timer.daemon = "webhook", True
                timer.start()
                stack.callback(timer.cancel)

        yield trace


def _cut(link: socket.socket) -> None:
    with suppress(OSError):
        link.shutdown(socket.SHUT_RDWR)
