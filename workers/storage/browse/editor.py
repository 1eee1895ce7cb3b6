"""Changes single files below one folder, on requests that come one after another. It follows no link at all.

A request is a line of JSON with `do` and `path`; the content of a file follows its line. Each gets one answer.
"""

from __future__ import annotations

import errno
import json
import os
import stat
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from typing import IO, Any, Final

from workers.storage.browse.packer import read_on
from workers.storage.browse.tree import CHUNK_BYTES, FOLDER, Fault, FolderEntry, bottom_up, facts, shown

# Always the same name, so that a repetition replaces what an interruption has left.
NEW: Final = ".dms-new"
Say = Callable[[dict[str, Any], Iterable[bytes]], None]


def edit(root: int, requests: IO[bytes], say: Say) -> None:
    """Answer requests until they end."""
    for line in iter(requests.readline, b""):
        asked = json.loads(line)
        with _place(root, asked["path"]) as place:
            if asked["do"] == "look":
                _look(place, asked, say)
            elif place is None:
                raise Fault("not_found", f"{shown(asked['path'])} lies in no folder")
            else:
                _change(place, asked, requests)
                say({}, ())


@contextmanager
def _place(root: int, path: str) -> Iterator[FolderEntry | None]:
    """Give the place of a path; None if a step on its way is no folder."""
    *above, name = path.split("/")
    folder = os.dup(root)
    try:
        for step in above:
            if (status := _status(folder, step)) is None or not stat.S_ISDIR(status.st_mode):
                yield None
                return
            before, folder = folder, os.open(step, FOLDER, dir_fd=folder)
            os.close(before)
        yield FolderEntry(folder, name, _status(folder, name))
    finally:
        os.close(folder)


def _status(folder: int, name: str) -> os.stat_result | None:
    try:
        return os.lstat(name, dir_fd=folder)
    except FileNotFoundError:
        return None


def _look(place: FolderEntry | None, asked: dict[str, Any], say: Say) -> None:
    """Say the facts about a place, and the content of a file that has one of the `sizes`."""
    if place is None or place.status is None:
        say({}, ())
        return
    size, found = place.status.st_size, facts(place) | {"owner": [place.status.st_uid, place.status.st_gid]}
    if place.kind == "file" and size in asked["sizes"]:
        with _closing(_opened(place)) as handle:
            say(found | {"bytes": size}, read_on(handle, size, asked["path"]))
    else:
        say(found, ())


def _opened(place: FolderEntry) -> int:
    """Open the file or folder that was found at a place, and nothing that has replaced it since."""
    handle = place.open()
    if place.status is None or not os.path.samestat(os.fstat(handle), place.status):
        os.close(handle)
        raise Fault("changed", f"{shown(place.name)} is being changed")
    return handle


def _change(place: FolderEntry, asked: dict[str, Any], content: IO[bytes]) -> None:
    folder, name, do = place.folder, place.name, asked["do"]
    if do == "rename":
        os.rename(name, asked["to"], src_dir_fd=folder, dst_dir_fd=folder)
    elif do == "remove":
        _remove(place)
    elif do == "chmod":
        if place.kind in ("file", "folder"):
            with _closing(_opened(place)) as handle:
                os.fchmod(handle, asked["mode"])
    elif do == "hand_over":
        _hand_over(place, *asked["user"])
    elif do == "chown":
        if os.geteuid() == 0 and place.kind in ("file", "folder"):
            with _closing(_opened(place)) as handle:
                os.fchown(handle, *asked["user"])
    else:
        # It is whole before it gets its name.
        _remove(FolderEntry(folder, NEW, _status(folder, NEW)))
        if do == "link":
            os.symlink(asked["to"], NEW, dir_fd=folder)  # noqa: PTH211
        else:
            _make(place, asked, content)
        os.rename(NEW, name, src_dir_fd=folder, dst_dir_fd=folder)


def _hand_over(top: FolderEntry, uid: int, gid: int) -> None:
    """The folder itself comes last, so that a repetition after a crash still finds the former owner."""
    if os.geteuid() != 0 or top.status is None:
        return
    for name in os.listdir(top.folder):  # noqa: PTH208 - a Path has no open folder
        with suppress(FileNotFoundError):  # an upload is still at work
            for entry in bottom_up(FolderEntry(top.folder, name, None)):
                if entry.status and entry.status.st_uid == top.status.st_uid:
                    os.chown(entry.name, uid, gid, dir_fd=entry.folder, follow_symlinks=False)
    os.fchown(top.folder, uid, gid)


def _remove(place: FolderEntry) -> None:
    """Remove a file or link, or a folder if it is empty."""
    try:
        with suppress(FileNotFoundError):
            (os.rmdir if place.kind == "folder" else os.unlink)(place.name, dir_fd=place.folder)
    except OSError as error:
        if error.errno != errno.ENOTEMPTY:
            raise


def _make(place: FolderEntry, asked: dict[str, Any], content: IO[bytes]) -> None:
    """Make a file or folder. As root, give it to the `user`."""
    if asked["do"] == "folder":
        os.mkdir(NEW, 0o700, dir_fd=place.folder)
    flags = FOLDER if asked["do"] == "folder" else os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC
    with _closing(os.open(NEW, flags, 0o600, dir_fd=place.folder)) as handle:
        left = asked["size"]
        while left:
            if not (chunk := memoryview(content.read(min(left, CHUNK_BYTES)))):
                raise Fault("broken_archive", f"{shown(asked['path'])} has not come whole")
            left -= len(chunk)
            while chunk:
                chunk = chunk[os.write(handle, chunk) :]
        if os.geteuid() == 0:
            os.fchown(handle, *asked["user"])
        os.fchmod(handle, asked["mode"])
        if asked["modified"]:
            os.utime(handle, ns=(asked["modified"],) * 2)
        os.fsync(handle)


@contextmanager
def _closing(handle: int) -> Iterator[int]:
    try:
        yield handle
    finally:
        os.close(handle)
