"""Recognizes credentials by their path, or else by their content."""

import re
import zlib
from collections.abc import Set
from typing import Final

_CREDENTIAL_NAME: Final = re.compile(
    r"\.env(?!.*\.(example|sample|template)$)(\..+)?|(?!(example|sample|template)\.).+\.env|\.envrc"
    r"|\.ssh|\.aws|\.gnupg|\.kube|[._]netrc|\.git-credentials|\.pypirc|\.pgpass|id_(rsa|dsa|ecdsa|ed25519)"
    r"|(kaggle|credentials)\.json|.+\.(p12|pfx|dmsbackup)",
    re.IGNORECASE,
)
_CREDENTIAL_ENDINGS: Final = ("huggingface/token", "huggingface/stored_tokens")
# These files are often harmless, so their content decides.
_SUSPECT_NAME: Final = re.compile(
    r"\.gitmodules|\.npmrc|pip\.conf|uv\.toml|login\.json|.*\.(pem|key|tar\.gz|tgz|backup)", re.IGNORECASE
)
_SUSPECT_CONFIG: Final = re.compile(r"(^|/)(\.git/(modules/.+/)?config|\.docker/config\.json)$")
# The browser gets this expression, too, so it uses only what JavaScript knows.
CREDENTIAL_CONTENT: Final = re.compile(
    r"://([^\s/@:]*:[^\s/@]+|[^\s/@:]{20,})@|authorization:|(password|_auth|_authToken) *= *[^\s$]"
    r'|"auth":|PRIVATE KEY-----|"token": "[^"]+", "pin":',
    re.IGNORECASE,
)
CONTENT_READ_BYTES: Final = 64 << 10
_GZIP_MAGIC: Final = b"\x1f\x8b"
_SITE_HOME_FOLDERS: Final = frozenset({"secrets", "key", "cap", "db"})


def is_credential_path(path: str) -> bool:
    """Say whether a file or folder is a credential, whatever it contains."""
    return path.endswith(_CREDENTIAL_ENDINGS) or bool(_CREDENTIAL_NAME.fullmatch(path.rpartition("/")[2]))


def needs_content_check(path: str) -> bool:
    """Say whether a file is a credential if `has_credential_content` says so."""
    if path.endswith(("config", "config.json")):
        return bool(_SUSPECT_CONFIG.search(path))
    return bool(_SUSPECT_NAME.fullmatch(path.rpartition("/")[2]))


def has_credential_content(content: bytes) -> bool:
    """Say whether the beginning of a file has a password, a token or a private key, or is a site's backup."""
    if content.startswith(_GZIP_MAGIC):
        return _is_site_backup(content)
    return bool(CREDENTIAL_CONTENT.search(content[:CONTENT_READ_BYTES].decode("latin-1")))


def _is_site_backup(content: bytes) -> bool:
    """A backup may be named like any archive. Its archive begins with a manifest that names the site's key."""
    try:
        start = zlib.decompressobj(wbits=31).decompress(content, CONTENT_READ_BYTES)
    except zlib.error:
        return False
    return start.startswith(b"manifest.json\0") and b'"did": "did:key:' in start


def is_site_home(names: Set[str]) -> bool:
    """Say whether a folder with these entries is the home of a site, which has the site's key."""
    return names >= _SITE_HOME_FOLDERS
