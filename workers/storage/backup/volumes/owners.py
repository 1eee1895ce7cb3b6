"""The owners and modes of files on a site without root, where restic reads and writes every file as the site's user.

Such a site saves the folder NOTED. It has the volume as FILES, and beside it the list OWNERS, a line of JSON a name.
"""

from __future__ import annotations

import json
import os
import stat
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import IO, Final, NamedTuple

from workers.storage.transfer.listing import Entry

# No volume's name begins with a dot.
NOTED: Final = ".noted"
FILES: Final = "files"
OWNERS: Final = "owners"


class Owner(NamedTuple):
    """Whose a file is, and its mode."""

    uid: int
    gid: int
    mode: int


# The keys are paths as `Entry` has them.
Owners = dict[str, Owner]


def is_root() -> bool:
    """Say whether this process may read the files of all users, and give files to them."""
    return os.geteuid() == 0


def top_of(root: str) -> str:
    """Return the path of the volume in a snapshot with this root."""
    return f"/{NOTED}/{FILES}" if root == NOTED else f"/{root}"


def listed_as(path: str) -> str:
    """Return a path that people have written as `Entry` has it."""
    return os.fsencode(path.lstrip("/")).decode("latin-1")


def noted(file: IO[str], entry: Entry) -> Entry:
    """Add an entry to the list, and return it as the site's user can have and read it."""
    file.write(json.dumps([entry.path, entry.uid, entry.gid, entry.mode]) + "\n")
    return entry._replace(uid=os.geteuid(), gid=os.getegid(), mode=0o700 if entry.kind == "folder" else 0o600)


def owners_in(lines: Iterable[bytes]) -> Iterator[tuple[str, Owner]]:
    """Yield the paths and owners of a list."""
    for path, *numbers in map(json.loads, lines):
        yield path, Owner(*numbers)


def as_noted(owners: Owners, entry: Entry) -> Entry:
    """Return an entry with the owner and the mode that it had in its volume."""
    owner = owners.get(entry.path)
    return entry._replace(uid=owner.uid, gid=owner.gid, mode=owner.mode) if owner else entry


def opened_up(top: Path, users: dict[str, tuple[int, int]]) -> Owners:
    """Make the files that restic has restored without root readable. Return their modes, with the given `users`.

    restic cannot list a name that is not UTF-8. Such a file gets the user of its folder.
    """
    found: Owners = {}
    modes: dict[int, int] = {}
    waiting = [(top, "", (0, 0))]
    while waiting:
        path, key, above = waiting.pop()
        status, user = path.lstat(), users.get(key, above)
        mode = modes.setdefault(status.st_ino, status.st_mode)  # a file may have several names
        found[key] = Owner(*user, stat.S_IMODE(mode))
        if not stat.S_ISLNK(mode):
            path.chmod(0o700)
        if stat.S_ISDIR(mode):
            waiting += [(one, f"{key}/{listed_as(one.name)}".lstrip("/"), user) for one in path.iterdir()]
    return found
