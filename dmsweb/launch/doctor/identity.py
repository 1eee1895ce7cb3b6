"""Check of the identity provider, if one is configured."""

import json
import os
from urllib.error import URLError
from urllib.parse import urlsplit
from urllib.request import urlopen

from dmsweb.accounts.rules.discovery import (
    UntrustedProviderError,
    build_discovery_url,
    validate_discovery_document,
)
from dmsweb.launch.check_result import TIMEOUT_S, CheckResult

NAME = "oidc"
COST = "nobody can log in through it; passwords, passkeys and login links work"
DOCUMENT_MAX_BYTES = 1 << 20
LOOPBACK_HOSTS = ("localhost", "127.0.0.1", "::1")


def check_identity_provider() -> CheckResult:
    """Check that the provider answers and matches its settings."""
    issuer = os.environ.get("DMS_OIDC_ISSUER", "")
    if not issuer:
        return CheckResult(
            NAME, True, "no identity provider is in DMS_OIDC_ISSUER; the page Settings tests a stored one"
        )
    if not os.environ.get("DMS_OIDC_CLIENT_ID"):
        return _build_failure(
            f"{issuer} without DMS_OIDC_CLIENT_ID", "set the client id that the provider gave to this site"
        )
    where = urlsplit(issuer)
    if where.scheme not in ("https", "http") or not where.hostname:
        return _build_failure(f"DMS_OIDC_ISSUER={issuer} is no address", "give https://HOST/...")
    if where.scheme == "http" and where.hostname not in LOOPBACK_HOSTS:
        return _build_failure(
            f"{issuer} has no TLS: an attacker in the network could log in as anybody", "use https://"
        )
    address = build_discovery_url(issuer)
    try:
        with urlopen(address, timeout=TIMEOUT_S) as response:  # noqa: S310 - only http and https, see above
            validate_discovery_document(json.loads(response.read(DOCUMENT_MAX_BYTES)), issuer)
    except UntrustedProviderError as error:
        return _build_failure(f"{issuer}: {error}", "set DMS_OIDC_ISSUER exactly as the provider writes it")
    except URLError as error:
        return _build_failure(
            f"{address} cannot be read ({error.reason})", "correct DMS_OIDC_ISSUER, or the connection to it"
        )
    except (OSError, ValueError) as error:
        return _build_failure(
            f"{address} cannot be read ({error})", "correct DMS_OIDC_ISSUER, or repair the provider"
        )
    return CheckResult(NAME, True, issuer)


def _build_failure(detail: str, hint: str) -> CheckResult:
    return CheckResult(NAME, False, detail, COST, hint)
