"""Typed readers of environment variables, whose errors name the variable."""

import os
from pathlib import Path

from capabilities.rules.hosts import is_loopback_host

PLAIN_HTTP_VARIABLES = ("DMS_PUBLIC_URL", "DMS_TRUSTED_PROXIES", "DMS_PEER_PLAIN_HTTP")


def env_text(name: str, default: str = "") -> str:
    """Return the content of the file that `<name>_FILE` names, or else the variable, or else the default."""
    file = os.environ.get(f"{name}_FILE")
    if file:
        try:
            return Path(file).read_text().strip()
        except OSError as error:
            raise ValueError(f"{name}_FILE={file}: {error.strerror}") from None
    return os.environ.get(name, default)


def env_bool(name: str, default: bool) -> bool:
    """Return the variable as a boolean."""
    text = env_text(name).lower()
    if not text:
        return default
    if text in {"1", "true", "yes", "on"}:
        return True
    if text in {"0", "false", "no", "off"}:
        return False
    raise ValueError(f"{name}={text!r} is not valid; use true or false")


def env_int(name: str, default: int) -> int:
    """Return the variable as an integer."""
    text = env_text(name)
    try:
        return int(text) if text else default
    except ValueError:
        raise ValueError(f"{name}={text!r} is not an integer") from None


def is_tls_self_signed() -> bool:
    """Say whether the site listens with a certificate that it creates itself (DMS_TLS=self)."""
    text = env_text("DMS_TLS").lower()
    if text not in ("", "off", "self"):
        raise ValueError(f"DMS_TLS={text!r} is not valid; use self, or off for plain HTTP")
    if not text and os.environ.get("DMS_IN_CONTAINER"):
        # Compose starts the site, so no `up` has chosen TLS for an address that other machines reach.
        return needs_own_tls() and not is_loopback_host(env_text("DMS_BIND") or "localhost")
    return text == "self"


def needs_own_tls() -> bool:
    """Say whether no variable tells of a proxy or a trusted network that protects the logins."""
    return not any(map(os.environ.get, PLAIN_HTTP_VARIABLES))


def env_list(name: str) -> list[str]:
    """Return the comma-separated variable as a list."""
    return [item.strip() for item in env_text(name).split(",") if item.strip()]
