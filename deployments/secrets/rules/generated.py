"""Secrets that the site makes when a deployment first names them: `generated.SCOPE.KIND_ID`.

The name says what the value looks like. The kinds are those of Coolify's variables `SERVICE_KIND_ID`.
"""

import base64
import re
import string
from datetime import datetime, timedelta
from random import Random
from typing import Final

import jwt

PREFIX: Final = "generated."
KIND: Final = re.compile(
    r"(?P<kind>PASSWORD|PASSWORDWITHSYMBOLS|BASE64|REALBASE64|HEX|USER|LOWERCASEUSER|SUPABASEANON|SUPABASESERVICE)"
    r"(?:_(?P<length>32|64|128))?_[A-Za-z0-9_]+"
)
_NAME: Final = re.compile(rf"(?P<scope>{re.escape(PREFIX)}[A-Za-z0-9_.-]+\.){KIND.pattern}")
_ROLES: Final = {"SUPABASEANON": "anon", "SUPABASESERVICE": "service_role"}
_TOKEN_LIFETIME: Final = timedelta(days=36_500)
# These need no quoting in a shell or in an address.
_SYMBOLS: Final = "-_."
_LENGTH, _USER_LENGTH = 32, 16


def is_generated_secret(name: str) -> bool:
    """Say whether the site makes the secret of this name if it is missing."""
    return _NAME.fullmatch(name) is not None


def find_signing_secret_name(name: str) -> str:
    """Return the name of the secret that signs a generated token; empty if the secret is no token."""
    parts = _parse_name(name)
    return f"{parts['scope']}PASSWORD_JWT" if parts["kind"] in _ROLES else ""


def generate_signed_token(name: str, key: bytes, now: datetime) -> str:
    """Return the value of a secret that has a signer."""
    claims = {
        "iss": "supabase",
        "role": _ROLES[_parse_name(name)["kind"]],
        "iat": now,
        "exp": now + _TOKEN_LIFETIME,
    }
    return jwt.encode(claims, jwt.Key.load(key, "HS256"))


def generate_secret_value(name: str, random: Random) -> str:
    """Return a new value for a secret that has no signer."""
    parts = _parse_name(name)
    kind, length = parts["kind"], int(parts["length"] or _LENGTH)
    if kind == "REALBASE64":
        return base64.b64encode(random.randbytes(length)).decode()
    if kind == "HEX":
        return random.randbytes(length // 2).hex()
    if kind.endswith("USER"):
        # SQL folds a name without quotes to small letters.
        return "".join(random.choices(string.ascii_lowercase, k=_USER_LENGTH))
    # Some programs demand a character of each class.
    classes = [string.ascii_lowercase, string.ascii_uppercase, string.digits]
    classes += [_SYMBOLS] if kind == "PASSWORDWITHSYMBOLS" else []
    return "".join([*map(random.choice, classes), *random.choices("".join(classes), k=length - len(classes))])


def _parse_name(name: str) -> re.Match[str]:
    parts = _NAME.fullmatch(name)
    assert parts is not None
    return parts
