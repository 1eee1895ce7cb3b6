"""The tests behind the buttons of the settings. Each tries the values that count, and says what to do if they fail."""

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
from capabilities.rules.refusal import Refusal
from dmsweb.accounts.mail import build_mail_connection, resolve_mail_sender
from dmsweb.accounts.openid.adapter import fetch_provider_json
from dmsweb.accounts.rules.discovery import (
    UntrustedProviderError,
    build_discovery_url,
    validate_discovery_document,
)
from dmsweb.site.values import EffectiveSettings
from node.models import Peer
from node.peers.rules.delivery import classify_connection_error
from node.peers.services.endpoint import load_endpoint_settings, wait_for_endpoint
from node.peers.services.peers import read_own_tls_fingerprint
from node.selectors import get_own_site_name, host_node
from node.site.rules import LISTEN_HINT, extract_address_host, find_loopback_only_host
from workers.transport.https import ERRNO, build_site_tls_context

BODY_MAX_BYTES = 4_096
HANDLE = "/api/v1/actor/handle"
PROXY = "Let the proxy pass on the headers Host and X-Forwarded-Proto, as deploy/nginx.conf does."


@dataclass(frozen=True, slots=True)
class SettingsFinding:
    """The answer of a test: how it went, what was found, and what the person can do next."""

    level: Literal["success", "warning", "danger"]
    text: str
    remedy: str = ""


def _describe_error(error: BaseException) -> str:
    return ERRNO.sub("", str(error))[:200] or type(error).__name__


def check_site_name() -> SettingsFinding:
    """Look for a known site with the same name."""
    name = get_own_site_name()
    if Peer.objects.filter(name__iexact=name).exists():
        return SettingsFinding(
            "warning", f"Another site is called {name}, too.", "Choose a name that tells them apart."
        )
    return SettingsFinding("success", f"The site is called {name}, and no site that it knows has this name.")


def check_site_address(values: EffectiveSettings) -> SettingsFinding:
    """Ask at the site's address who answers there."""
    address = values.text("address")
    if not address:
        remedy = "Give it one before you invite people at other computers."
        return SettingsFinding("success", "The site needs no address for use on this machine.", remedy)
    try:
        with httpx.Client(
            base_url=address,
            verify=build_site_tls_context(read_own_tls_fingerprint()),
            timeout=NUMBERS.settings_test_timeout_s,
            trust_env=False,
        ) as client:
            if problem := _find_response_problem(client, address):
                return problem
    except httpx.HTTPError as error:
        return SettingsFinding(
            "danger", f"The site cannot reach {address}: {_describe_error(error)}.", _suggest_remedy(error)
        )
    if find_loopback_only_host([address]):
        remedy = "Give a name or an address that other machines know."
        return SettingsFinding(
            "warning", f"This site answers at {address}, but only on this machine.", remedy
        )
    if address.startswith("http://"):
        remedy = "Passwords cross the network in the clear, and other sites refuse it. Put a proxy with TLS before it."
        return SettingsFinding("warning", f"This site answers at {address}, without encryption.", remedy)
    remedy = "The site asked from its own machine. A firewall may still keep others out."
    return SettingsFinding("success", f"This site answers at {address}.", remedy)


def _find_response_problem(client: httpx.Client, address: str) -> SettingsFinding | None:
    status, body = _fetch_handle(client)
    if status == HTTPStatus.BAD_REQUEST:
        # Another web process may not have read the new address yet.
        time.sleep(NUMBERS.site_address_kept_s)
        status, body = _fetch_handle(client)
    if status != HTTPStatus.OK:
        remedy = f"Check that the address leads to this site. {PROXY}"
        return SettingsFinding("danger", f"{address} answers with status {status}.", remedy)
    if host_node().identity.did.encode() not in body:
        return SettingsFinding(
            "danger", f"Another server answers at {address}.", "Check its name and its port."
        )
    if address.startswith("https://"):
        # The login page sets a cookie, whose name shows whether the site has learned of the encryption.
        with client.stream("GET", reverse("login")) as page:
            if "__Host-" not in page.headers.get("set-cookie", ""):
                remedy = f"{PROXY} A proxy on another machine has to be in DMS_TRUSTED_PROXIES."
                return SettingsFinding(
                    "danger", f"This site answers at {address}, but logins would fail there.", remedy
                )
    return None


def _fetch_handle(client: httpx.Client) -> tuple[int, bytes]:
    with client.stream("GET", HANDLE) as response:
        return response.status_code, next(response.iter_bytes(BODY_MAX_BYTES), b"")


def _suggest_remedy(error: httpx.HTTPError) -> str:
    step = classify_connection_error(error)
    if step == "resolve":
        return "Check the spelling, or add the name to your DNS."
    if step == "tls":
        return "An address with https:// needs a proxy with a valid certificate before the site."
    if is_loopback_host(bind := os.environ.get("DMS_BIND", "")):
        return (
            f"The site listens only on {bind}, port {settings.DMS_PORT}. Put a proxy before it, or "
            f"{LISTEN_HINT}."
        )
    return f"The site listens on port {settings.DMS_PORT}. Check the port, the proxy and the firewall."


def check_apps_domain(values: EffectiveSettings) -> SettingsFinding:
    """Look up a new name below the domain of services, and compare it with the site's own."""
    domain, address = values.text("apps_domain"), values.text("address")
    if not domain:
        return SettingsFinding(
            "warning", "Services have no domain.", "A browser opens them only on the site's own machine."
        )
    addresses = _resolve_addresses(f"test-{secrets.token_hex(4)}.{domain}")
    if not addresses:
        remedy = f"Add a record for *.{domain} to your DNS that leads to this site."
        return SettingsFinding("danger", f"Names below {domain} lead nowhere.", remedy)
    text = f"Names below {domain} lead to {', '.join(sorted(addresses))}"
    if not address:
        return SettingsFinding(
            "warning", f"{text}.", "Give the site an address, so that the test can compare the two."
        )
    if not addresses & _resolve_addresses(extract_address_host(address).strip("[]")):
        remedy = f"Let the record for *.{domain} lead to this site or its proxy."
        return SettingsFinding("warning", f"{text}, but {extract_address_host(address)} does not.", remedy)
    remedy = f"The proxy needs a certificate for *.{domain}, too." if address.startswith("https://") else ""
    return SettingsFinding("success", f"{text}, as the site's address does.", remedy)


def _resolve_addresses(name: str) -> set[str]:
    try:
        return {str(address_info[4][0]) for address_info in socket.getaddrinfo(name, None)}
    except OSError, UnicodeError:
        return set()


def check_endpoint() -> SettingsFinding:
    """Wait until the iroh endpoint has started, and say how other sites can reach it."""
    try:
        address, uses_relays = wait_for_endpoint(), load_endpoint_settings().uses_relays
    except Refusal as refusal:
        return SettingsFinding("danger", f"The connection does not work: {refusal.detail}.")
    if address is None:
        return SettingsFinding("success", "This site contacts no relay and no router.")
    if address.relay_url:
        return SettingsFinding("success", f"Pooled sites can reach this one through {address.relay_url}.")
    if uses_relays:
        return SettingsFinding(
            "warning", "This site has reached no relay.", "Check the relays and the internet connection."
        )
    addresses = ", ".join(address.direct_addresses) or "no address"
    return SettingsFinding("success", f"This site listens for direct connections at {addresses}.")


def check_mail_server(values: EffectiveSettings, to: str) -> SettingsFinding:
    """Log in at the mail server, and send a mail if `to` names a recipient."""
    if not values.has("mail_host"):
        return SettingsFinding(
            "warning", "The site sends no mail.", "People cannot reset a forgotten password themselves."
        )
    host = f"The server {values['mail_host']}:{values['mail_port']}"
    try:
        with build_mail_connection(values) as server:
            if to:
                name = get_own_site_name()
                body = f"The site {name} can send mail. An administrator asked for this test."
                server.send_messages(
                    [EmailMessage(f"A test from {name}", body, resolve_mail_sender(values), [to])]
                )
    except smtplib.SMTPAuthenticationError:
        return SettingsFinding("danger", f"{host} refuses the login.", "Check the user and the password.")
    except (smtplib.SMTPNotSupportedError, ssl.SSLError) as error:
        remedy = "Check the port and the encryption. Most servers use 587 or 465."
        return SettingsFinding(
            "danger", f"{host} does not fit these settings: {_describe_error(error).rstrip('.')}.", remedy
        )
    except (smtplib.SMTPSenderRefused, smtplib.SMTPRecipientsRefused, smtplib.SMTPDataError) as error:
        return SettingsFinding(
            "danger",
            f"{host} refuses the mail: {_describe_error(error)}.",
            "Check the sender and the recipient.",
        )
    except (OSError, ValueError) as error:
        return SettingsFinding(
            "danger",
            f"{host} cannot be used: {_describe_error(error)}.",
            "Check the server's name and its port.",
        )
    if to:
        return SettingsFinding("success", f"{host} has taken a mail for {to}.", "Look whether it arrives.")
    done = "accepts the login" if values.has("mail_user") and values.has("mail_password") else "answers"
    return SettingsFinding("success", f"{host} {done}.", "Name a recipient to send a test mail, too.")


def check_login_provider(values: EffectiveSettings) -> SettingsFinding:
    """Read the provider's description and its keys, as a login does."""
    issuer = values.text("login_issuer")
    if not issuer:
        return SettingsFinding(
            "success", "The site has no login provider.", "People use passwords and passkeys."
        )
    try:
        fetch_provider_json(
            validate_discovery_document(fetch_provider_json(build_discovery_url(issuer)), issuer)["jwks_uri"]
        )
    except UntrustedProviderError as error:
        remedy = "Write the address exactly as the provider does."
        return SettingsFinding("danger", f"The site does not accept {issuer}: {error}.", remedy)
    except RequestException as error:
        reason = "it does not answer" if error.response is None else f"status {error.response.status_code}"
        if isinstance(error, ValueError):
            reason = "its answer is not JSON"
        remedy = "Check the address, and the provider's certificate."
        return SettingsFinding("danger", f"The site cannot read the provider at {issuer}: {reason}.", remedy)
    remedy = "Only a login shows whether the client id and the secret are right. Try one in a private window."
    return SettingsFinding("success", f"{issuer} answers, and the login page offers it.", remedy)
