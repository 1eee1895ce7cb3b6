"""Changes single files below one folder, on requests that come one after another. It follows no link at all.

A request is a line of JSON with `do` and `path`; the content of a file follows its line. Each gets one answer.
"""

import errno
import json
import os
import stat
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from typing import IO, Any, Final

from workers.browse.packer import read_file_chunks
from workers.browse.tree import (
    CHUNK_BYTES,
    FOLDER,
    FileOperationError,
    FolderEntry,
    build_file_facts,
    format_file_name,
    walk_bottom_up,
)

# Always the same name, so that a repetition replaces what an interruption has left.
NEW: Final = ".dms-new"
Respond = Callable[[dict[str, Any], Iterable[bytes]], None]


def serve_edit_requests(root: int, requests: IO[bytes], respond: Respond) -> None:
    """Answer requests until they end."""
    for line in iter(requests.readline, b""):
        request = json.loads(line)
        with _open_entry(root, request["path"]) as place:
            if request["do"] == "look":
                _inspect_entry(place, request, respond)
            elif place is None:
                raise FileOperationError(
                    "not_found", f"{format_file_name(request['path'])} lies in no folder"
                )
            else:
                _apply_change(place, request, requests)
                respond({}, ())


@contextmanager
def _open_entry(root: int, path: str) -> Iterator[FolderEntry | None]:
    """Give the place of a path; None if a step on its way is no folder."""
    *above, name = path.split("/")
    folder = os.dup(root)
    try:
        for step in above:
            if (status := _find_status(folder, step)) is None or not stat.S_ISDIR(status.st_mode):
                yield None
                return
            before, folder = folder, os.open(step, FOLDER, dir_fd=folder)
            os.close(before)
        yield FolderEntry(folder, name, _find_status(folder, name))
    finally:
        os.close(folder)


def _find_status(folder: int, name: str) -> os.stat_result | None:
    try:
        return os.lstat(name, dir_fd=folder)
    except FileNotFoundError:
        return None


def _inspect_entry(place: FolderEntry | None, request: dict[str, Any], respond: Respond) -> None:
    """Say the facts about a place, and the content of a file that has one of the `sizes`."""
    if place is None or place.status is None:
        respond({}, ())
        return
    size, details = (
        place.status.st_size,
        build_file_facts(place) | {"owner": [place.status.st_uid, place.status.st_gid]},
    )
    if place.kind == "file" and size in request["sizes"]:
        with _closing(_open_unchanged(place)) as handle:
            respond(details | {"bytes": size}, read_file_chunks(handle, size, request["path"]))
    else:
        respond(details, ())


def _open_unchanged(place: FolderEntry) -> int:
    """Open the file or folder that was found at a place, and nothing that has replaced it since."""
    handle = place.open()
    if place.status is None or not os.path.samestat(os.fstat(handle), place.status):
        os.close(handle)
        raise FileOperationError("changed", f"{format_file_name(place.name)} is being changed")
    return handle


def _apply_change(place: FolderEntry, request: dict[str, Any], content: IO[bytes]) -> None:
    folder, name, action = place.folder, place.name, request["do"]
    if action == "rename":
        os.rename(name, request["to"], src_dir_fd=folder, dst_dir_fd=folder)
    elif action == "remove":
        _remove(place)
    elif action == "chmod":
        if place.kind in ("file", "folder"):
            with _closing(_open_unchanged(place)) as handle:
                os.fchmod(handle, request["mode"])
    elif action == "hand_over":
        _transfer_ownership(place, *request["user"])
    elif action == "chown":
        if os.geteuid() == 0 and place.kind in ("file", "folder"):
            with _closing(_open_unchanged(place)) as handle:
                os.fchown(handle, *request["user"])
    else:
        # It is whole before it gets its name.
        _remove(FolderEntry(folder, NEW, _find_status(folder, NEW)))
        if action == "link":
            os.symlink(request["to"], NEW, dir_fd=folder)  # noqa: PTH211
        else:
            _create_entry(place, request, content)
        os.rename(NEW, name, src_dir_fd=folder, dst_dir_fd=folder)


def _transfer_ownership(top: FolderEntry, uid: int, gid: int) -> None:
    """The folder itself comes last, so that a repetition after a crash still finds the former owner."""
    if os.geteuid() != 0 or top.status is None:
        return
    for name in os.listdir(top.folder):  # noqa: PTH208 - a Path has no open folder
        with suppress(FileNotFoundError):  # an upload is still at work
            for entry in walk_bottom_up(FolderEntry(top.folder, name, None)):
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


def _create_entry(place: FolderEntry, request: dict[str, Any], content: IO[bytes]) -> None:
    """Make a file or folder. As root, give it to the `user`."""
    if request["do"] == "folder":
        os.mkdir(NEW, 0o700, dir_fd=place.folder)
    flags = FOLDER if request["do"] == "folder" else os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC
    with _closing(os.open(NEW, flags, 0o600, dir_fd=place.folder)) as handle:
        left = request["size"]
        while left:
            if not (chunk := memoryview(content.read(min(left, CHUNK_BYTES)))):
                raise FileOperationError(
                    "broken_archive", f"{format_file_name(request['path'])} has not come whole"
                )
            left -= len(chunk)
            while chunk:
                chunk = chunk[os.write(handle, chunk) :]
        if os.geteuid() == 0:
            os.fchown(handle, *request["user"])
        os.fchmod(handle, request["mode"])
        if request["modified"]:
            os.utime(handle, ns=(request["modified"],) * 2)
        os.fsync(handle)


@contextmanager
def _closing(handle: int) -> Iterator[int]:
    try:
        yield handle
    finally:
        os.close(handle)
