"""Lists a folder of this computer. The selection and the scan share the result, so each file is looked at once."""

import os
from collections.abc import Iterable
from typing import NamedTuple


class ListedFile(NamedTuple):
    """A file, link or folder, as `lstat` has seen it."""

    name: bytes
    mode: int
    size: int
    stamp: bytes


# By the path of each folder, which is empty or ends with a slash.
Listings = dict[bytes, list[ListedFile]]


def list_folder(folder: bytes, names: Iterable[bytes] | None = None) -> list[ListedFile]:
    """Return the content of a folder, whose path ends with a slash, or only these names. Raises OSError."""
    files = []
    for name in sorted(os.listdir(folder) if names is None else names):  # noqa: PTH208 - a Path is slow
        try:
            status = os.lstat(folder + name)
        except FileNotFoundError:  # it has just been deleted
            continue
        files.append(ListedFile(name, status.st_mode, status.st_size, format_stamp(status)))
    return files


def format_stamp(status: os.stat_result) -> bytes:
    """Return what tells this state of a file from every other, if `ChangeTimes.is_settled` says so."""
    return b"%d %d %d %d %d %d %d %d" % (
        status.st_dev,
        status.st_ino,
        status.st_mode,
        status.st_uid,
        status.st_gid,
        status.st_size,
        status.st_mtime_ns,
        status.st_ctime_ns,
    )
