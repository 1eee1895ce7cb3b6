"""Checks of the values that administrators give to the site's settings. Each returns the value in its usual form."""

import re
from collections.abc import Callable
from contextlib import suppress
from email.utils import parseaddr
from ipaddress import ip_address
from typing import Final
from urllib.parse import urlsplit

from capabilities.rules.hosts import is_loopback_host
from capabilities.rules.refusal import Refusal
from deployments.addresses.rules import parse_custom_domain
from dmsweb.accounts.rules.claims import parse_group_rules
from node.notices.rules import validate_scheme_list
from node.peers.rules.addresses import validate_site_url
from node.peers.rules.endpoint import parse_relay_urls

# Django reads "*" and a leading dot in an allowed host as patterns, so neither may pass.
HOST: Final = re.compile(r"[a-z0-9](?:[a-z0-9-]*[a-z0-9])?(?:\.[a-z0-9](?:[a-z0-9-]*[a-z0-9])?)*")
LABEL_MAX: Final = 63
MAILBOX: Final = re.compile(r"[\w.+-]+@[\w.-]+", re.ASCII)


def _build_refusal(detail: str, hint: str) -> Refusal:
    return Refusal("invalid_settings", detail, hint=hint)


def _is_host(host: str) -> bool:
    with suppress(ValueError):
        return not ip_address(host).is_unspecified and "%" not in host
    return bool(HOST.fullmatch(host)) and max(map(len, host.split("."))) <= LABEL_MAX


def validate_site_address(text: str) -> str:
    """Return the address of the site: scheme, host and port."""
    hint = "write it as in https://dms.example.org or http://192.168.1.20:8765"
    if "://" not in text:
        raise _build_refusal(f"{text[:100]!r} does not begin with https:// or http://", hint)
    address = validate_site_url(text, allow_http=True)
    parts = urlsplit(address)
    if not _is_host(parts.hostname or ""):
        raise _build_refusal(f"{parts.hostname} is not the name or the address of one machine", hint)
    if parts.path:
        raise _build_refusal(
            "the site needs a host of its own, and cannot be below a path", f"leave out {parts.path}"
        )
    return address.removesuffix(":443" if parts.scheme == "https" else ":80")


def validate_apps_domain(text: str) -> str:
    """Return the domain of services. People often copy it from the wildcard record of their DNS."""
    try:
        return parse_custom_domain(text.removeprefix("*."))
    except Refusal as refusal:
        raise _build_refusal(refusal.detail, "write it as in apps.example.org") from None


def validate_relay_urls(text: str) -> str:
    """Return the URLs of relays, each once."""
    return ",".join(parse_relay_urls(text))


def validate_mail_host(text: str) -> str:
    """Return the name or the address of the mail server."""
    if not _is_host(text.lower()):
        raise _build_refusal(
            f"{text[:100]!r} is not the name of a server", "write it as in smtp.example.org, without a port"
        )
    return text.lower()


def validate_mailbox(text: str) -> str:
    """Return an e-mail address, which may have a name before it."""
    if not MAILBOX.fullmatch(parseaddr(text)[1]):
        raise _build_refusal(f"{text[:100]!r} is not an e-mail address", "write it as in dms@example.org")
    return text


def validate_login_issuer(text: str) -> str:
    """Return the address of the login provider as it was given, because providers compare it letter by letter."""
    hint = "write it as the provider does, such as https://login.example.org/realms/lab"
    try:
        parts = urlsplit(validate_site_url(text, allow_http=True))
    except Refusal:
        raise _build_refusal(f"{text[:100]!r} is not the address of a provider", hint) from None
    if not _is_host(parts.hostname or ""):
        raise _build_refusal(f"{parts.hostname} is not the name of a server", hint)
    if parts.scheme == "http" and not is_loopback_host(parts.hostname or ""):
        raise _build_refusal("without TLS, anybody in the network could log in as anybody", "use https://")
    return text


def validate_login_groups(text: str) -> str:
    """Return the rules that give roles and teams to the provider's groups."""
    try:
        parse_group_rules(text)
    except ValueError as error:
        hint = "write them as in admins=admin; *=deployer"
        raise _build_refusal(str(error).removeprefix("DMS_OIDC_GROUPS: "), hint) from None
    return text


def validate_login_scope(text: str) -> str:
    """Return the scope of a login."""
    if "openid" not in text.split():
        raise _build_refusal("the scope lacks the word openid", "write it as in openid profile email")
    return text


def validate_mail_credential(text: str) -> str:
    """Return the user or the password of the mail server. Python's smtplib can send only ASCII."""
    if not text.isascii():
        raise _build_refusal(
            "the site can send only ASCII characters to a mail server", "use other characters"
        )
    return text


CHECKS: Final[dict[str, Callable[[str], str]]] = {
    "address": validate_site_address,
    "apps_domain": validate_apps_domain,
    "relay_urls": validate_relay_urls,
    "mail_host": validate_mail_host,
    "mail_user": validate_mail_credential,
    "mail_password": validate_mail_credential,
    "mail_from": validate_mailbox,
    "apprise_schemes": validate_scheme_list,
    "login_issuer": validate_login_issuer,
    "login_groups": validate_login_groups,
    "login_scope": validate_login_scope,
}


def validate_site_setting(name: str, text: str, max_length: int) -> str:
    """Return the text of a setting in its usual form; raise Refusal if it is not valid. An empty one is valid."""
    if len(text) > max_length:
        raise _build_refusal(f"this has {len(text)} characters", f"use at most {max_length}")
    if not text.isprintable():
        raise _build_refusal("this contains a line break or a control character", "write it on one line")
    return CHECKS[name](text) if text and name in CHECKS else text
