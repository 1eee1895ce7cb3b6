"""The certificates that a site creates for itself (DMS_TLS=self), and for a PostgreSQL that has none."""

import datetime
import ipaddress
import socket
from collections.abc import Iterable, Iterator
from pathlib import Path

import psutil
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import NameOID

from capabilities.rules.atomic_files import create_private_file
from capabilities.rules.hosts import DASHBOARD_HOST
from dmsweb.home import Home

YEARS = 10


def ensure_certificate(home: Home, hosts: Iterable[str] = ()) -> None:
    """Create key and certificate in DMS_HOME/tls unless both exist.

    A new one names this machine and `hosts`. An existing one stays, because peers and clients have pinned it.
    """
    ensure_certificate_in(home.path("tls"), hosts)


def ensure_certificate_in(folder: Path, hosts: Iterable[str]) -> None:
    """Create key.pem and a self-signed certificate.pem in `folder` unless both exist."""
    if (folder / "key.pem").exists() and (folder / "certificate.pem").exists():
        return
    folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    for left in ("key.pem", "certificate.pem"):
        # One file without the other is useless, and `create_private_file` does not replace files.
        (folder / left).unlink(missing_ok=True)
    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "DMS site")])
    now = datetime.datetime.now(datetime.UTC)
    names = dict.fromkeys(
        _iter_subject_names(["localhost", socket.gethostname(), "127.0.0.1", "::1", *hosts])
    )
    certificate = (
        x509.CertificateBuilder()
        .subject_name(name)
        .issuer_name(name)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - datetime.timedelta(days=1))
        .not_valid_after(now + datetime.timedelta(days=365 * YEARS))
        .add_extension(x509.SubjectAlternativeName(names), critical=False)
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .sign(key, hashes.SHA256())
    )
    private = key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
    create_private_file(folder / "key.pem", private.decode())
    create_private_file(
        folder / "certificate.pem", certificate.public_bytes(serialization.Encoding.PEM).decode()
    )


def _iter_subject_names(hosts: Iterable[str]) -> Iterator[x509.GeneralName]:
    """Yield the certificate's entries for names and addresses. A wildcard address stands for those of the machine."""
    for host in hosts:
        try:
            address = ipaddress.ip_address(host.strip("[]"))
        except ValueError:
            # Neither the patterns of ALLOWED_HOSTS, nor the dashboard's name: everybody can read a certificate.
            if host.isascii() and host[:1].isalnum() and not DASHBOARD_HOST.fullmatch(host):
                yield x509.DNSName(host)
            continue
        if address.is_unspecified:
            yield from _iter_interface_addresses()
        else:
            yield x509.IPAddress(address)


def _iter_interface_addresses() -> Iterator[x509.IPAddress]:
    for entries in psutil.net_if_addrs().values():
        for entry in entries:
            if entry.family in (socket.AF_INET, socket.AF_INET6):
                address = ipaddress.ip_address(entry.address)
                if not address.is_link_local:
                    yield x509.IPAddress(address)
