"""Chooses the sender for a channel, and sends mail and webhooks."""

import base64
import smtplib
import socket
import ssl
import threading
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from email.utils import parseaddr
from http import HTTPStatus
from typing import Any
from urllib.parse import unquote, urlsplit

import httpcore
from django.core.mail import EmailMessage
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from node.notices.rules import (
    DeliveryOutcome,
    DeliveryTarget,
    OutboundNotice,
    Way,
    build_signed_webhook_headers,
)
from node.outside import OUTSIDE
from node.workers.stopping import raise_if_stopping, shut_down_socket_on_stop
from workers.notices.apprise_sender import send_via_apprise
from workers.uploads.web import PublicAddressBackend, get_response_header

# From this code on, RFC 5321 forbids sending the same again.
PERMANENT = 500

NETWORK_ERRORS = (httpcore.NetworkError, httpcore.TimeoutException, httpcore.ProtocolError)


def send_to_channel(way: Way, target: DeliveryTarget, letter: OutboundNotice) -> DeliveryOutcome:
    """Try once to send the letter."""
    senders = {Way.MAIL: send_mail, Way.WEBHOOK: send_webhook, Way.APPRISE: send_via_apprise}
    return senders[way](target, letter)


def send_mail(target: DeliveryTarget, letter: OutboundNotice) -> DeliveryOutcome:
    """Give the letter to the site's mail server. Members read the answer, so it does not describe that server."""
    sender = OUTSIDE.mail_sender()
    headers = {
        "Message-ID": f"<{letter.id}@{parseaddr(sender)[1].rpartition('@')[2] or 'localhost'}>",
        "Auto-Submitted": "auto-generated",  # no absence note answers it
        "X-DMS-Kind": letter.kind,
    }
    body = f"{letter.body}\n\n-- \nYou choose what {letter.site} sends you behind the bell on its pages.\n"
    try:
        sent = EmailMessage(letter.subject, body, sender, [target.address], headers=headers).send()
    except smtplib.SMTPRecipientsRefused as error:
        final = all(code >= PERMANENT for code, _ in error.recipients.values())
        return DeliveryOutcome(False, "the mail server refuses your address", final=final)
    except smtplib.SMTPResponseException as error:
        detail = f"the mail server answered {error.smtp_code}; an administrator can test it in Settings"
        # A refused login or sender concerns the site's settings, and the letter passes once they are corrected.
        return DeliveryOutcome(
            False, detail, final=isinstance(error, smtplib.SMTPDataError) and error.smtp_code >= PERMANENT
        )
    except OSError, ValueError:
        return DeliveryOutcome(
            False, "the mail server cannot be used; an administrator can test it in Settings"
        )
    return DeliveryOutcome(
        bool(sent), "the mail server has taken it" if sent else "this site has no mail server"
    )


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
