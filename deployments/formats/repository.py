"""The address of a Git repository, as Docker writes it: `https://example.org/lab/train.git#main:scripts`."""

import re
from dataclasses import dataclass, field
from typing import ClassVar, Final
from urllib.parse import urlsplit

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal

ADDRESS_MAX: Final = 2_000
_ADDRESS: Final = re.compile(r"[a-z+]+://|git@|github\.com/", re.IGNORECASE)
# No underline, which stands for the colon and the slashes in the name of a secret.
_HOST: Final = re.compile(r"[a-z0-9.-]+(?::[0-9]+)?")


def is_repository_address(text: str) -> bool:
    """Say whether a folder is that of a repository, and not on this machine."""
    return _ADDRESS.match(text) is not None


@dataclass(frozen=True, slots=True)
class Repository:
    """A repository with a branch, tag or commit (empty: its own default), and a folder in it (empty: all).

    With a `dockerfile`, only the files for its build are wanted; an inline one has an empty path. With `include`,
    only those of an upload are, which also takes these paths. `login` is the value of a secret, `USER:TOKEN` or
    `TOKEN`, for a server that asks for one.
    """

    HINT: ClassVar = "write https://HOST/PATH.git#BRANCH:FOLDER, without a name or a password"

    url: str
    ref: str = ""
    folder: str = ""
    dockerfile: str | None = None
    include: tuple[str, ...] | None = None
    login: bytes = field(default=b"", repr=False, compare=False)

    @property
    def address(self) -> str:
        """The text that `parse` reads."""
        place = f"{self.ref}:{self.folder}" if self.folder else self.ref
        return f"{self.url}#{place}" if place else self.url

    @property
    def login_secret_names(self) -> list[str]:
        """The names of the secrets that may hold its login: first that of the repository, last that of the host."""
        parts = urlsplit(self.url)
        if not _HOST.fullmatch(host := parts.netloc.lower()):
            return []
        path = parts.path.removesuffix(".git").split("/")
        steps = [f"git.{host.replace(':', '_')}", *filter(None, path)]
        return ["__".join(steps[:count]) for count in range(len(steps), 0, -1)]

    @property
    def login_hint(self) -> str:
        """Advice for a repository that its server does not show."""
        if not self.login_secret_names:
            return self.HINT
        return f"check the address; a private repository needs a token: {DMS} secrets set {self.login_secret_names[-1]}"

    @classmethod
    def parse(cls, text: str) -> Repository:
        """Return the repository of an address; raise Refusal if it is none that the site can fetch."""
        text = text.strip()
        url, _, place = text.partition("#")
        if url.lower().startswith("github.com/"):
            url = f"https://{url}"
        ref, _, folder = place.partition(":")
        folder = folder.strip("/")
        try:
            parts = urlsplit(url)
            fits = parts.scheme in ("http", "https") and parts.hostname and not parts.query
        except ValueError:
            fits = False
        if not fits or len(text) > ADDRESS_MAX or not text.isprintable() or "@" in parts.netloc:
            # A password in the address would be kept in the audit log.
            raise Refusal(
                "invalid_address", f"{url.rpartition('@')[2][:80]!r} cannot be fetched", hint=cls.HINT
            )
        if ".." in folder.split("/"):
            raise Refusal("invalid_address", f"{folder[:80]!r} is no folder of a repository", hint=cls.HINT)
        return cls(url.rstrip("/"), ref, folder)
