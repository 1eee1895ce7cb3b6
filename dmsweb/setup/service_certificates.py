"""The certificates of the site's Redis and PostgreSQL, which its other machines pin."""

import datetime
import hashlib
import hmac
import socket
import ssl
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from cryptography.x509.oid import NameOID

from capabilities.rules.hosts import is_loopback_host
from dmsweb.database.address import DatabaseAddress, DatabaseServer
from dmsweb.home import Home

# Nothing renews a pin, so the certificate never expires.
VALID_FROM: Final = datetime.datetime(2020, 1, 1, tzinfo=datetime.UTC)
VALID_UNTIL: Final = datetime.datetime(9999, 12, 31, tzinfo=datetime.UTC)
# PostgreSQL's message SSLRequest: its length, and its code.
SSL_REQUEST: Final = (8).to_bytes(4) + (80877103).to_bytes(4)
TIMEOUT_S: Final = 10.0


class BrokerCertificate(NamedTuple):
    """Two PEM files: the server's key with its certificate, and the certificate alone."""

    server_file: str
    pin_file: str


class UnverifiableDatabaseError(Exception):
    """Other machines could not verify the site's PostgreSQL. The message says why."""


def derive_broker_certificate(home: Home) -> BrokerCertificate:
    """Return the certificate of the site's own Redis.

    It follows from the site's secret, so it is the same on every host, and after a restore.
    """
    seed = hmac.digest(home.get_or_create_secret("site").encode(), b"dms:broker-tls:1", hashlib.sha256)
    key = Ed25519PrivateKey.from_private_bytes(seed)
    name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "DMS broker")])
    certificate = x509.CertificateBuilder(name, name, key.public_key(), 1, VALID_FROM, VALID_UNTIL)
    certificate = certificate.add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
    public = certificate.sign(key, None).public_bytes(Encoding.PEM)
    private = key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
    return BrokerCertificate((private + public).decode(), public.decode())


def find_database_certificate(address: DatabaseAddress) -> str:
    """Return the certificates with which other machines verify the database; empty if they need none.

    These are the ones that the address names, or else that of a server on this machine. An answer from the network
    could be anybody's. Raises UnverifiableDatabaseError.
    """
    mode, file = address.options.get("sslmode", ""), address.options.get("sslrootcert", "")
    if mode == "disable" or file == "system" or (mode.startswith("verify-") and not file):
        return ""
    if file:
        try:
            return Path(file).read_text()
        except OSError as error:
            raise UnverifiableDatabaseError(f"sslrootcert {file}: {error.strerror}") from None
    try:
        return "".join(map(_fetch_local_certificate, address.servers))
    except UnverifiableDatabaseError:
        if all(is_loopback_host(server.host) for server in address.servers):
            return ""
        raise


def _fetch_local_certificate(server: DatabaseServer) -> str:
    own_address = _find_own_address(server.host)
    if not own_address:
        raise UnverifiableDatabaseError(
            f"DATABASE_URL names no certificate for the PostgreSQL at {server.host}, which is another machine"
        )
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    try:
        with socket.create_connection((own_address, int(server.port or 5432)), TIMEOUT_S) as link:
            link.sendall(SSL_REQUEST)
            if link.recv(1) != b"S":
                raise UnverifiableDatabaseError(f"the PostgreSQL at {server.host} has TLS turned off")
            with context.wrap_socket(link) as secured:
                certificate = x509.load_der_x509_certificate(secured.getpeercert(binary_form=True) or b"")
    except OSError as error:
        raise UnverifiableDatabaseError(f"the PostgreSQL at {server.host} does not answer: {error}") from None
    if certificate.issuer != certificate.subject:
        # libpq accepts only a chain that ends at a self-signed certificate.
        raise UnverifiableDatabaseError(
            f"DATABASE_URL does not name the authority that signed the certificate of the PostgreSQL at {server.host}"
        )
    return certificate.public_bytes(Encoding.PEM).decode()


def _find_own_address(host: str) -> str:
    """Return an address of `host` that this machine has, or an empty text."""
    with suppress(OSError):
        for family, kind, _, _, address in socket.getaddrinfo(host, 0, type=socket.SOCK_STREAM):
            with suppress(OSError), socket.socket(family, kind) as probe:
                probe.bind(address)
                return str(address[0])
    return ""
