"""The tests behind the buttons of the settings. Each tries the values that count, and says what to do if they fail."""

from __future__ import annotations

import os
import secrets
import smtplib
import socket
import ssl
import time
from dataclasses import dataclass
from http import HTTPStatus
from typing import Literal

import httpx
from django.conf import settings
from django.core.mail import EmailMessage
from django.urls import reverse
from requests import RequestException

from capabilities.config.numbers import NUMBERS
from capabilities.rules.hosts import is_loopback_host
from capabilities.rules.product import DMS
from dmsweb.accounts.mail import mail_sender, mail_server
from dmsweb.accounts.openid.adapter import provider_get
from dmsweb.accounts.openid.rules.discovery import Distrusted, discovered, discovery_address
from dmsweb.site.values import Values
from node.models import Peer
from node.peers.rules.delivery import classify_connection_error
from node.peers.services.peers import read_own_tls_fingerprint
from node.selectors import get_own_site_name, host_node
from node.site.rules import extract_address_host, find_loopback_only_host
from workers.transport.https import ERRNO, build_site_tls_context

BODY_MAX_BYTES = 4_096
HANDLE = "/api/v1/actor/handle"
PROXY = "Let the proxy pass on the headers Host and X-Forwarded-Proto, as deploy/nginx.conf does."


@dataclass(frozen=True, slots=True)
class Finding:
    """The answer of a test: how it went, what was found, and what the person can do next."""

    level: Literal["success", "warning", "danger"]
    text: str
    remedy: str = ""


def _said(fault: BaseException) -> str:
    return ERRNO.sub("", str(fault))[:200] or type(fault).__name__


def try_name() -> Finding:
    """Look for a known site with the same name."""
    name = get_own_site_name()
    if Peer.objects.filter(name__iexact=name).exists():
        return Finding(
            "warning", f"Another site is called {name}, too.", "Choose a name that tells them apart."
        )
    return Finding("success", f"The site is called {name}, and no site that it knows has this name.")


def try_address(values: Values) -> Finding:
    """Ask at the site's address who answers there."""
    address = values.text("address")
    if not address:
        remedy = (
            "Invitations name the address at which the site listens, and that may work only on this machine."
        )
        return Finding("warning", "The site has no address.", remedy)
    try:
        with httpx.Client(
            base_url=address,
            verify=build_site_tls_context(read_own_tls_fingerprint()),
            timeout=NUMBERS.settings_test_timeout_s,
            trust_env=False,
        ) as client:
            if fault := _answer_fault(client, address):
                return fault
    except httpx.HTTPError as error:
        return Finding("danger", f"The site cannot reach {address}: {_said(error)}.", _remedy(error))
    if find_loopback_only_host([address]):
        remedy = "Give a name or an address that other machines know."
        return Finding("warning", f"This site answers at {address}, but only on this machine.", remedy)
    if address.startswith("http://"):
        remedy = "Passwords cross the network in the clear, and other sites refuse it. Put a proxy with TLS before it."
        return Finding("warning", f"This site answers at {address}, without encryption.", remedy)
    remedy = "The site asked from its own machine. A firewall may still keep others out."
    return Finding("success", f"This site answers at {address}.", remedy)


def _answer_fault(client: httpx.Client, address: str) -> Finding | None:
    status, body = _handle(client)
    if status == HTTPStatus.BAD_REQUEST:
        # Another web process may not have read the new address yet.
        time.sleep(NUMBERS.site_address_kept_s)
        status, body = _handle(client)
    if status != HTTPStatus.OK:
        remedy = f"Check that the address leads to this site. {PROXY}"
        return Finding("danger", f"{address} answers with status {status}.", remedy)
    if host_node().identity.did.encode() not in body:
        return Finding("danger", f"Another server answers at {address}.", "Check its name and its port.")
    if address.startswith("https://"):
        # The login page sets a cookie, whose name shows whether the site has learned of the encryption.
        with client.stream("GET", reverse("login")) as page:
            if "__Host-" not in page.headers.get("set-cookie", ""):
                remedy = f"{PROXY} A proxy on another machine has to be in DMS_TRUSTED_PROXIES."
                return Finding(
                    "danger", f"This site answers at {address}, but logins would fail there.", remedy
                )
    return None


def _handle(client: httpx.Client) -> tuple[int, bytes]:
    with client.stream("GET", HANDLE) as answer:
        return answer.status_code, next(answer.iter_bytes(BODY_MAX_BYTES), b"")


def _remedy(error: httpx.HTTPError) -> str:
    step = classify_connection_error(error)
    if step == "resolve":
        return "Check the spelling, or add the name to your DNS."
    if step == "tls":
        return "An address with https:// needs a proxy with a valid certificate before the site."
    if is_loopback_host(bind := os.environ.get("DMS_BIND", "")):
        return (
            f"The site listens only on {bind}, port {settings.DMS_PORT}. Put a proxy before it, or restart it with "
            f"{DMS} up --bind 0.0.0.0"
        )
    return f"The site listens on port {settings.DMS_PORT}. Check the port, the proxy and the firewall."


def try_domain(values: Values) -> Finding:
    """Look up a new name below the domain of services, and compare it with the site's own."""
    domain, address = values.text("apps_domain"), values.text("address")
    if not domain:
        return Finding(
            "warning", "Services have no domain.", "A browser opens them only on the site's own machine."
        )
    found = _resolved(f"test-{secrets.token_hex(4)}.{domain}")
    if not found:
        remedy = f"Add a record for *.{domain} to your DNS that leads to this site."
        return Finding("danger", f"Names below {domain} lead nowhere.", remedy)
    text = f"Names below {domain} lead to {', '.join(sorted(found))}"
    if not address:
        return Finding(
            "warning", f"{text}.", "Give the site an address, so that the test can compare the two."
        )
    if not found & _resolved(extract_address_host(address).strip("[]")):
        remedy = f"Let the record for *.{domain} lead to this site or its proxy."
        return Finding("warning", f"{text}, but {extract_address_host(address)} does not.", remedy)
    remedy = f"The proxy needs a certificate for *.{domain}, too." if address.startswith("https://") else ""
    return Finding("success", f"{text}, as the site's address does.", remedy)


def _resolved(name: str) -> set[str]:
    try:
        return {str(found[4][0]) for found in socket.getaddrinfo(name, None)}
    except (OSError, UnicodeError):
        return set()


def try_mail(values: Values, to: str) -> Finding:
    """Log in at the mail server, and send a mail if `to` names a recipient."""
    if not values.has("mail_host"):
        return Finding(
            "warning", "The site sends no mail.", "People cannot reset a forgotten password themselves."
        )
    host = f"The server {values['mail_host']}:{values['mail_port']}"
    try:
        with mail_server(values) as server:
            if to:
                name = get_own_site_name()
                body = f"The site {name} can send mail. An administrator asked for this test."
                server.send_messages([EmailMessage(f"A test from {name}", body, mail_sender(values), [to])])
    except smtplib.SMTPAuthenticationError:
        return Finding("danger", f"{host} refuses the login.", "Check the user and the password.")
    except (smtplib.SMTPNotSupportedError, ssl.SSLError) as fault:
        remedy = "Check the port and the encryption. Most servers use 587 or 465."
        return Finding("danger", f"{host} does not fit these settings: {_said(fault).rstrip('.')}.", remedy)
    except (smtplib.SMTPSenderRefused, smtplib.SMTPRecipientsRefused, smtplib.SMTPDataError) as fault:
        return Finding(
            "danger", f"{host} refuses the mail: {_said(fault)}.", "Check the sender and the recipient."
        )
    except (OSError, ValueError) as fault:
        return Finding(
            "danger", f"{host} cannot be used: {_said(fault)}.", "Check the server's name and its port."
        )
    if to:
        return Finding("success", f"{host} has taken a mail for {to}.", "Look whether it arrives.")
    done = "accepts the login" if values.has("mail_user") and values.has("mail_password") else "answers"
    return Finding("success", f"{host} {done}.", "Name a recipient to send a test mail, too.")


def try_login(values: Values) -> Finding:
    """Read the provider's description and its keys, as a login does."""
    issuer = values.text("login_issuer")
    if not issuer:
        return Finding("success", "The site has no login provider.", "People use passwords and passkeys.")
    try:
        provider_get(discovered(provider_get(discovery_address(issuer)), issuer)["jwks_uri"])
    except Distrusted as fault:
        remedy = "Write the address exactly as the provider does."
        return Finding("danger", f"The site does not accept {issuer}: {fault}.", remedy)
    except RequestException as fault:
        why = "it does not answer" if fault.response is None else f"status {fault.response.status_code}"
        if isinstance(fault, ValueError):
            why = "its answer is not JSON"
        remedy = "Check the address, and the provider's certificate."
        return Finding("danger", f"The site cannot read the provider at {issuer}: {why}.", remedy)
    remedy = "Only a login shows whether the client id and the secret are right. Try one in a private window."
    return Finding("success", f"{issuer} answers, and the login page offers it.", remedy)
