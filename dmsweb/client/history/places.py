"""Remembers to which joined sites this computer has sent a name, a command or a project."""

import time
from collections.abc import Iterable

from dmsweb.client.history.database import History


def list_places(history: History, subject: str) -> list[str]:
    """Return the names of the sites that have the subject, the latest first."""
    rows = history.query("SELECT site FROM places WHERE subject = ? ORDER BY noted_at DESC", _encode(subject))
    return [site for (site,) in rows]


def save_place(history: History, subject: str, site: str) -> None:
    """Note that a site has the subject."""
    history.write("INSERT OR REPLACE INTO places VALUES (?, ?, ?)", [(_encode(subject), site, time.time())])


def delete_places(history: History, subject: str, sites: Iterable[str]) -> None:
    """Note that these sites do not have the subject."""
    rows = [(_encode(subject), site) for site in sites]
    history.write("DELETE FROM places WHERE subject = ? AND site = ?", rows)


def _encode(subject: str) -> bytes:
    """A name from the command line need not be valid text."""
    return subject.encode(errors="backslashreplace")
