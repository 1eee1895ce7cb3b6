"""The certificate that a site makes itself, and the key that belongs to it."""

from __future__ import annotations

import ssl
from pathlib import Path

import pytest

from dmsweb.home import Home
from dmsweb.setup.certificate import ensure_certificate


@pytest.mark.parametrize("gone", ["key.pem", "certificate.pem"])
def test_where_one_of_both_is_gone_both_are_made_anew(tmp_path: Path, gone: str) -> None:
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
