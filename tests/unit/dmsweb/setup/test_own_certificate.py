"""The certificate that a site makes itself, and the key that belongs to it."""

import ssl
from pathlib import Path

import pytest
from cryptography import x509

from dmsweb.home import Home
from dmsweb.setup.certificate import ensure_certificate


@pytest.mark.parametrize("gone", ["key.pem", "certificate.pem"])
def test_certificate_and_key_are_regenerated_if_either_is_missing(tmp_path: Path, gone: str) -> None:
    home = Home(tmp_path)
    ensure_certificate(home)
    key, certificate = home.path("tls", "key.pem"), home.path("tls", "certificate.pem")
    first = certificate.read_text()
    ensure_certificate(home)
    assert certificate.read_text() == first
    home.path("tls", gone).unlink()
    ensure_certificate(home)
    assert certificate.read_text() != first
    ssl.create_default_context(ssl.Purpose.CLIENT_AUTH).load_cert_chain(certificate, key)


def test_only_a_new_certificate_names_the_bound_address(tmp_path: Path) -> None:
    home = Home(tmp_path)
    ensure_certificate(home, ["192.0.2.7", "[2001:db8::7]", "dms.example.org", "0.0.0.0", "*", ""])
    ensure_certificate(home, ["198.51.100.8"])
    certificate = x509.load_pem_x509_certificate(home.path("tls", "certificate.pem").read_bytes())
    extension = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName)
    names = {str(name.value) for name in extension.value}
    assert names >= {"192.0.2.7", "2001:db8::7", "dms.example.org", "localhost"}
    assert names.isdisjoint({"198.51.100.8", "0.0.0.0", "*", ""})
