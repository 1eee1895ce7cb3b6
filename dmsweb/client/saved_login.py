"""The sites that this computer may use, with their API tokens. Every command reads them, so this loads little.

`login` saves one site, which then takes the place of the machine's own. `machines join` saves one for each link.
"""

import json
from dataclasses import asdict, dataclass, fields
from pathlib import Path

from capabilities.rules.atomic_files import PRIVATE, write_atomically
from capabilities.rules.refusal import Refusal
from dmsweb.home import Home
lazy from capabilities.rules.certificate_pins import split_pinned_link

FILE = "login.json"
JOINED_FOLDER = "sites"
# A joined site's address is this and its name, if the agent reaches it by its key.
AGENT_SCHEME = "dmsweb://"


@dataclass(frozen=True, slots=True)
class SavedLogin:
    """A site on another machine, the API token for it, and the fingerprint of its certificate if that is pinned.

    A joined site also has a `name` that is unique on this computer, its `did`, and maybe the address of its `endpoint`.
    """

    url: str
    token: str
    pin: str = ""
    name: str = ""
    did: str = ""
    endpoint: str = ""

    @classmethod
    def load(cls, home: Home) -> SavedLogin | None:
        """Return the site of `login`, or None."""
        return _read_login(home.path(FILE))

    def matches_link(self, link: str) -> bool:
        """Return whether the token may go to `link`. A link with another fingerprint may lead to another server."""
        address, pin = split_pinned_link(link)
        return address == self.url and pin in ("", self.pin)

    def save(self, home: Home) -> None:
        """Write the login so that only this user can read it."""
        path = self._get_path(home)
        home.root.mkdir(mode=0o700, parents=True, exist_ok=True)
        path.parent.mkdir(mode=0o700, exist_ok=True)
        write_atomically(path, json.dumps(asdict(self)), mode=PRIVATE, is_durable=True)

    def delete(self, home: Home) -> None:
        """Delete the saved login."""
        self._get_path(home).unlink(missing_ok=True)

    def _get_path(self, home: Home) -> Path:
        return home.path(JOINED_FOLDER, f"{self.name}.json") if self.name else home.path(FILE)


def _read_login(path: Path) -> SavedLogin | None:
    try:
        document = json.loads(path.read_text(encoding="utf-8"))
        names = (field.name for field in fields(SavedLogin))
        return SavedLogin(**{name: str(document[name]) for name in names if name in document})
    except OSError, ValueError, TypeError:
        return None


def list_joined_sites(home: Home) -> list[SavedLogin]:
    """Return the sites that this computer has joined, by name."""
    return [login for path in sorted(home.path(JOINED_FOLDER).glob("*.json")) if (login := _read_login(path))]


def find_login(home: Home, url: str) -> SavedLogin | None:
    """Return the saved login whose token may go to `url`."""
    logins = filter(None, (SavedLogin.load(home), *list_joined_sites(home)))
    return next((login for login in logins if login.matches_link(url)), None)


def list_default_sites(home: Home) -> list[SavedLogin]:
    """Return the sites that a command uses if it names none. An empty list stands for the machine's own site."""
    if login := SavedLogin.load(home):
        return [login]
    return [] if home.has_site else list_joined_sites(home)


def list_logins(home: Home, url: str) -> list[SavedLogin]:
    """Return the logins that `--url` means: an address, a joined site's name, or nothing. Raise Refusal."""
    if not url:
        return list_default_sites(home)
    if "://" in url or not (joined := list_joined_sites(home)):
        return [login] if (login := find_login(home, url)) else []
    if named := [site for site in joined if site.name == url]:
        return named
    hint = f"give an address such as https://HOST, or one of: {', '.join(site.name for site in joined)}"
    raise Refusal("bad_url", f"no joined site is called {url!r}", hint=hint)
