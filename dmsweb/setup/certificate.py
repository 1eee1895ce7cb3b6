"""The certificate that a site creates for itself (DMS_TLS=self)."""

from __future__ import annotations

import datetime
import ipaddress
import socket

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import NameOID

from dmsweb.home import Home, write_private

YEARS = 10


def ensure_certificate(home: Home) -> None:
    """Create key and certificate in DMS_HOME/tls unless both exist.

    Peers must learn of a new one before they accept it.
    """
    folder = home.path("tls")
    if (folder / "key.pem").exists() and (folder / "certificate.pem").exists():
        return
    folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    for left in ("key.pem", "certificate.pem"):
        # One file without the other is useless, and `write_private` does not replace files.
        (folder / left).unlink(missing_ok=True)
    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "DMS site")])
    now = datetime.datetime.now(datetime.UTC)
    hosts: list[x509.GeneralName] = [
        x509.DNSName("localhost"),
        x509.DNSName(socket.gethostname()),
        x509.IPAddress(ipaddress.ip_address("127.0.0.1")),
        x509.IPAddress(ipaddress.ip_address("::1")),
    ]
    certificate = (
        x509.CertificateBuilder()
        .subject_name(name)
        .issuer_name(name)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - datetime.timedelta(days=1))
        .not_valid_after(now + datetime.timedelta(days=365 * YEARS))
        .add_extension(x509.SubjectAlternativeName(hosts), critical=False)
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .sign(key, hashes.SHA256())
    )
    private = key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
    write_private(folder / "key.pem", private.decode())
    write_private(folder / "certificate.pem", certificate.public_bytes(serialization.Encoding.PEM).decode())
