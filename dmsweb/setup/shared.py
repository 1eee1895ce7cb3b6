"""The database and the broker of this site, as its other machines get them: their addresses and certificates."""

import socket
from contextlib import suppress
from typing import Any

from django.conf import settings
from django.utils import timezone

from capabilities.rules.atomic_files import create_private_file
from capabilities.rules.refusal import Refusal
from dmsweb.database.address import DatabaseAddress
from dmsweb.env import env_text
from dmsweb.launch.broker import (
    LISTEN,
    build_shared_broker_url,
    get_broker_key_path,
    read_broker_listen_address,
)
from dmsweb.launch.pins import SharedService, join_url_options, save_pin, split_url_options
from dmsweb.launch.site_addresses import SharedAddresses, describe_database_problem
from node.peers.services.peers import list_own_addresses
from node.site.rules import list_invitation_warnings
from node.workers.services import expects_other_machines, publish_certificates
lazy from dmsweb.setup.service_certificates import (
    UnverifiableDatabaseError,
    derive_broker_certificate,
    find_database_certificate,
)

VERIFY_HINT = (
    "?sslmode=verify-ca&sslrootcert=FILE at the end of DATABASE_URL, where FILE has the server's certificate or its "
    "authority, or ?sslmode=disable to send the site's data unencrypted"
)


def describe_shared_addresses() -> dict[str, Any]:
    """Return the addresses and certificates, the faults that keep another machine from using them, and warnings."""
    addresses = SharedAddresses(_read_database_url(), _build_broker_url())
    certificates, certificate_faults = _collect_certificates()
    warnings = [
        f"{name} is a loopback address, which only this machine can reach. Set DMS_WORKER_{name} to the address "
        "that other machines can reach"
        for name in addresses.list_loopback_variables()
    ]
    warnings += list_invitation_warnings(list_own_addresses())
    database_address, options = split_url_options(addresses.database_url)
    if SharedService.DATABASE in certificates:
        options.pop("sslrootcert", None)  # the other machine has the file at another path
    return {
        "database_url": join_url_options(database_address, options),
        "redis_url": addresses.redis_url,
        "certificates": certificates,
        "faults": addresses.list_problems() + certificate_faults,
        "warnings": warnings,
    }


def open_services_for_invitation() -> None:
    """Let an invited machine reach the site's own Redis. Raises Refusal if its address cannot be used."""
    if address := _read_own_broker_address():
        try:
            family, kind, _, _, place = socket.getaddrinfo(*address, type=socket.SOCK_STREAM)[0]
            with socket.socket(family, kind) as probe:
                probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                probe.bind(place)
        except OSError as error:
            # Once the key exists, the port is taken by this site.
            if not get_broker_key_path(settings.DMS_HOME).exists():
                raise Refusal(
                    "not_shared",
                    f"the site's Redis cannot listen on port {address[1]} of {address[0]}: {error.strerror}",
                    status=409,
                    hint=f"start the site with an address of this machine and a free port in {LISTEN}",
                ) from None
    _open_services()


def update_shared_services() -> None:
    """At a start, open the site's Redis to the network if it has or awaits other machines, or else close it."""
    key_path = get_broker_key_path(settings.DMS_HOME)
    # The file may be that of another site, if this home has been restored since.
    with suppress(FileNotFoundError):
        if key_path.read_text() != derive_broker_certificate(settings.DMS_HOME).server_file:
            key_path.unlink()
    if expects_other_machines(timezone.now()):
        _open_services()
    else:
        key_path.unlink(missing_ok=True)


def _open_services() -> None:
    home = settings.DMS_HOME
    certificates, _ = _collect_certificates()
    publish_certificates(certificates)
    for service, text in certificates.items():
        save_pin(home, service, text)  # a host needs them while another one leads
    if SharedService.BROKER in certificates:
        # Whoever runs Redis notices the file, and starts `dmsweb.launch.broker_tls`.
        create_private_file(get_broker_key_path(home), derive_broker_certificate(home).server_file)


def _collect_certificates() -> tuple[dict[str, str], list[tuple[str, str]]]:
    """Return the certificates by service, and why one is missing, with the setting that helps."""
    certificates: dict[str, str] = {}
    if _read_own_broker_address():
        certificates[SharedService.BROKER] = derive_broker_certificate(settings.DMS_HOME).pin_file
    url = _read_database_url()
    try:
        if not describe_database_problem(url) and (
            text := find_database_certificate(DatabaseAddress.parse(url))
        ):
            certificates[SharedService.DATABASE] = text
    except UnverifiableDatabaseError as error:
        return certificates, [(str(error), VERIFY_HINT)]
    return certificates, []


def _read_database_url() -> str:
    return env_text("DMS_WORKER_DATABASE_URL") or env_text("DATABASE_URL")


def _read_own_broker_address() -> tuple[str, int] | None:
    return None if env_text("REDIS_URL") else read_broker_listen_address()


def _build_broker_url() -> str:
    if url := env_text("DMS_WORKER_REDIS_URL"):
        return url
    address = _read_own_broker_address()
    if address is None:
        return str(settings.REDIS_URL)
    host = {"0.0.0.0": "127.0.0.1", "::": "::1"}.get(address[0], address[0])
    url_host = f"[{host}]" if ":" in host else host
    return build_shared_broker_url(settings.DMS_HOME, f"{url_host}:{address[1]}")
