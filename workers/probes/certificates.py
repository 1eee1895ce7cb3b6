"""Reads how long the certificates of this site are valid: its own one, and that of the proxy at its address."""

import logging
import ssl
from pathlib import Path
from urllib.parse import urlsplit

lazy from cryptography import x509

from capabilities.config.numbers import NUMBERS
from node.notices.rules import CertificateValidity

logger = logging.getLogger(__name__)


def read_certificate_validity(file: Path) -> CertificateValidity | None:
    """Return the validity of the certificate in a file; None if it cannot be read."""
    try:
        return _parse_validity(file.read_bytes())
    except (OSError, ValueError) as error:
        logger.info("the certificate in %s cannot be read: %s", file, error)
        return None


def fetch_certificate_validity(address: str) -> CertificateValidity | None:
    """Return the validity of the certificate that an https address shows; None if it shows none.

    The certificate is not verified: one that has ended must be read, too, and nothing is sent.
    """
    try:
        parts = urlsplit(address)
        if parts.scheme != "https" or not parts.hostname or not NUMBERS.certificate_answer_s:
            return None
        pem = ssl.get_server_certificate(
            (parts.hostname, parts.port or 443), timeout=NUMBERS.certificate_answer_s
        )
        return _parse_validity(pem.encode())
    except (OSError, ValueError) as error:
        logger.info("the certificate of %s cannot be read: %s", address, error)
        return None


def _parse_validity(pem: bytes) -> CertificateValidity:
    certificate = x509.load_pem_x509_certificate(pem)
    return CertificateValidity(certificate.not_valid_before_utc, certificate.not_valid_after_utc)
