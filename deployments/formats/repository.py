"""The address of a Git repository, as Docker writes it: `https://example.org/lab/train.git#main:scripts`."""

from __future__ import annotations

import re
from dataclasses import dataclass
from typing import ClassVar, Final
from urllib.parse import urlsplit

from capabilities.rules.refusal import Refusal

ADDRESS_MAX: Final = 2_000
_ADDRESS: Final = re.compile(r"[a-z+]+://|git@|github\.com/", re.IGNORECASE)


def is_address(text: str) -> bool:
    """Say whether a folder is that of a repository, and not on this machine."""
    return _ADDRESS.match(text) is not None


@dataclass(frozen=True, slots=True)
class Repository:
    """A repository with a branch, tag or commit (empty: its own default), and a folder in it (empty: all).

    With a `dockerfile`, only the files for its build are wanted; an inline one has an empty path.
    """

    HINT: ClassVar = "write https://HOST/PATH.git#BRANCH:FOLDER; the repository must be public"

    url: str
    ref: str = ""
    folder: str = ""
    dockerfile: str | None = None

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
