"""Checks of an identity provider's discovery document; standard library only, since `./dms doctor` uses it."""

from typing import Any

WELL_KNOWN = "/.well-known/openid-configuration"
REQUIRED_FIELDS = ("issuer", "authorization_endpoint", "token_endpoint", "jwks_uri")


class UntrustedProviderError(Exception):
    """The provider's answer is not accepted; the text says why."""


def build_discovery_url(issuer: str) -> str:
    """Return the address of the discovery document of `issuer`."""
    return issuer if "/.well-known/" in issuer else issuer.rstrip("/") + WELL_KNOWN


def validate_discovery_document(document: Any, issuer: str) -> dict[str, Any]:
    """Return the document; raise UntrustedProviderError if it is not complete or names another issuer."""
    if not isinstance(document, dict):
        raise UntrustedProviderError("its discovery document is not a JSON object")
    missing = [
        name for name in REQUIRED_FIELDS if not isinstance(document.get(name), str) or not document[name]
    ]
    if missing:
        raise UntrustedProviderError(f"its discovery document lacks {', '.join(missing)}")
    expected_issuer = issuer.split("/.well-known/", 1)[0].rstrip("/")
    if document["issuer"].rstrip("/") != expected_issuer:
        raise UntrustedProviderError(
            f"its discovery document names the issuer {document['issuer'][:200]}, not {expected_issuer}"
        )
    return document
