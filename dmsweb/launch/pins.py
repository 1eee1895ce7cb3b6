"""The certificates of a site's Redis and PostgreSQL, as files in a node's home and as options of their URLs.

A node that has such a file accepts no other certificate, under any host name. Standard library only.
"""

from collections.abc import Mapping
from enum import StrEnum
from pathlib import Path
from urllib.parse import parse_qsl, quote, urlencode

from capabilities.rules.atomic_files import create_private_file
from dmsweb.home import Home


class SharedService(StrEnum):
    """A server that all nodes of a site use."""

    BROKER = "broker"
    DATABASE = "database"


def get_pin_path(home: Home, service: str) -> Path:
    """Return the path of the file with the certificate of a service."""
    return home.path("secrets", f"{SharedService(service)}-certificate.pem")


def save_pin(home: Home, service: str, text: str) -> None:
    """Store the certificate of a service in place of an earlier one. An empty text deletes that."""
    path = get_pin_path(home, service)
    if path.exists() and path.read_text() != text:
        path.unlink(missing_ok=True)
    if text:
        create_private_file(path, text)


def replace_pins(home: Home, certificates: Mapping[str, str]) -> None:
    """Store the certificates by service, and delete those of the other services."""
    for service in SharedService:
        save_pin(home, service, certificates.get(service, ""))


def add_missing_pins(home: Home, certificates: Mapping[str, str]) -> bool:
    """Store the certificates of the services that have none in this home; return whether there were any."""
    missing = [service for service in certificates if not get_pin_path(home, service).exists()]
    for service in missing:
        create_private_file(get_pin_path(home, service), certificates[service])
    return bool(missing)


def pin_broker_url(home: Home, url: str) -> str:
    """Return the URL of a Redis with this home's pin, if it has one and the URL names no certificate itself."""
    path = get_pin_path(home, SharedService.BROKER)
    address, options = split_url_options(url)
    if not url or not path.exists() or "ssl_ca_certs" in options:
        return url
    # `node.broker_pinning` has the connections that understand this option.
    return join_url_options(f"rediss://{address.partition('://')[2]}", options | {"ssl_pin": str(path)})


def pin_database_url(home: Home, url: str) -> str:
    """Return the URL of a PostgreSQL with this home's pin, unless it names a certificate itself or turns TLS off."""
    path = get_pin_path(home, SharedService.DATABASE)
    address, options = split_url_options(url)
    if not url or not path.exists() or "sslrootcert" in options or options.get("sslmode") == "disable":
        return url
    mode = "verify-full" if options.get("sslmode") == "verify-full" else "verify-ca"
    return join_url_options(address, options | {"sslmode": mode, "sslrootcert": str(path)})


def split_url_options(url: str) -> tuple[str, dict[str, str]]:
    """Return a URL without its query, and the options in that. `urlsplit` refuses libpq's lists of IPv6 hosts."""
    address, _, query = url.partition("?")
    return address, dict(parse_qsl(query))


def join_url_options(address: str, options: Mapping[str, str]) -> str:
    """Return the URL with these options as its query."""
    return f"{address}?{urlencode(options, safe='/', quote_via=quote)}" if options else address
