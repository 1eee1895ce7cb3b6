"""The owners and modes of files on a site without root, where restic reads and writes every file as the site's user.

Such a site saves the volume as `.noted/files`, and beside it `.noted/owners`, with a line of JSON for each name. Sites
with and without root can restore each other's backups.
"""

import json
import os
import stat
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import IO, Final, NamedTuple

from workers.transfers.listing import VolumeEntry

# No volume's name begins with a dot.
ROOTLESS_FOLDER: Final = ".noted"
FILES: Final = "files"
OWNERS: Final = "owners"


class FileOwner(NamedTuple):
    """Whose a file is, and its mode."""

    uid: int
    gid: int
    mode: int


# The keys are paths as `VolumeEntry` has them.
FileOwners = dict[str, FileOwner]


def is_root() -> bool:
    """Say whether this process may read the files of all users, and give files to them."""
    return os.geteuid() == 0


def get_snapshot_volume_path(root: str) -> str:
    """Return the path of the volume in a snapshot with this root."""
    return f"/{ROOTLESS_FOLDER}/{FILES}" if root == ROOTLESS_FOLDER else f"/{root}"


def encode_entry_path(path: str) -> str:
    """Return a path that people have written as `VolumeEntry` has it."""
    return os.fsencode(path.lstrip("/")).decode("latin-1")


def record_file_owner(file: IO[str], entry: VolumeEntry) -> VolumeEntry:
    """Add an entry to the list, and return it as the site's user can have and read it."""
    file.write(json.dumps([entry.path, entry.uid, entry.gid, entry.mode]) + "\n")
    return entry._replace(uid=os.geteuid(), gid=os.getegid(), mode=0o700 if entry.kind == "folder" else 0o600)


def parse_file_owners(lines: Iterable[bytes]) -> Iterator[tuple[str, FileOwner]]:
    """Yield the paths and owners of a list."""
    for path, *numbers in map(json.loads, lines):
        yield path, FileOwner(*numbers)


def apply_recorded_owner(owners: FileOwners, entry: VolumeEntry) -> VolumeEntry:
    """Return an entry with the owner and the mode that it had in its volume."""
    owner = owners.get(entry.path)
    return entry._replace(uid=owner.uid, gid=owner.gid, mode=owner.mode) if owner else entry


def make_restored_files_readable(top: Path, users: dict[str, tuple[int, int]]) -> FileOwners:
    """Make the files that restic has restored without root readable. Return their modes, with the given `users`.

    restic cannot list a name that is not UTF-8. Such a file gets the user of its folder.
    """
    owners: FileOwners = {}
    modes: dict[int, int] = {}
    waiting = [(top, "", (0, 0))]
    while waiting:
        path, key, parent_user = waiting.pop()
        status, user = path.lstat(), users.get(key, parent_user)
        mode = modes.setdefault(status.st_ino, status.st_mode)  # a file may have several names
        owners[key] = FileOwner(*user, stat.S_IMODE(mode))
        if not stat.S_ISLNK(mode):
            path.chmod(0o700)
        if stat.S_ISDIR(mode):
            waiting += [
                (child, f"{key}/{encode_entry_path(child.name)}".lstrip("/"), user)
                for child in path.iterdir()
            ]
    return owners
