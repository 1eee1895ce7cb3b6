"""The site that `login` chose, with its API token. Every command reads this file, so it loads little."""

import json
from dataclasses import asdict, dataclass
from pathlib import Path

from capabilities.rules.atomic_files import PRIVATE, write_atomically
from dmsweb.home import Home
lazy from capabilities.rules.certificate_pins import split_pinned_link

FILE = "login.json"


@dataclass(frozen=True, slots=True)
class SavedLogin:
    """A site on another machine, the API token for it, and the fingerprint of its certificate if that is pinned."""

    url: str
    token: str
    pin: str = ""

    @classmethod
    def load(cls, home: Home) -> SavedLogin | None:
        """Return the saved login, or None."""
        try:
            document = json.loads(_get_login_path(home).read_text(encoding="utf-8"))
            return cls(str(document["url"]), str(document["token"]), str(document.get("pin", "")))
        except OSError, ValueError, KeyError, TypeError:
            return None

    @staticmethod
    def delete(home: Home) -> None:
        """Delete the saved login."""
        _get_login_path(home).unlink(missing_ok=True)

    def matches_link(self, link: str) -> bool:
        """Return whether the token may go to `link`. A link with another fingerprint may lead to another server."""
        address, pin = split_pinned_link(link)
        return address == self.url and pin in ("", self.pin)

    def save(self, home: Home) -> None:
        """Write the login so that only this user can read it."""
        path = _get_login_path(home)
        path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        write_atomically(path, json.dumps(asdict(self)), mode=PRIVATE)


def _get_login_path(home: Home) -> Path:
    return home.root / FILE


def apply_saved_login(home: Home, url: str, token: str) -> tuple[str, str]:
    """Return the address and the token to use: those of `login`, unless another site is named."""
    saved = SavedLogin.load(home)
    if saved is not None and (not url or saved.matches_link(url)):
        return saved.url, token or saved.token
    return url, token
