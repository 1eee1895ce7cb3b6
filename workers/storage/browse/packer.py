"""Makes a tar archive of a file or folder, and follows no link in it."""

import os
import tarfile
from collections.abc import Callable, Iterator
from contextlib import suppress
from decimal import Decimal
from typing import Final

from workers.storage.browse.tree import (
    CHUNK_BYTES,
    FOLDER,
    MODE_BITS,
    NS,
    WITHHELD,
    FileFacts,
    FileOperationError,
    FolderEntry,
    Tree,
    build_file_facts,
    format_file_name,
)
from workers.storage.browse.writers import WriteDetector

TYPES: Final = {"folder": tarfile.DIRTYPE, "file": tarfile.REGTYPE, "link": tarfile.SYMTYPE}
NO_CONTENT: Final = "is no file, folder or link"
# An entry with this pax header takes back the file of the same name before it.
RETRACTION: Final = "DMS.retraction"


def pack_tree_path(
    tree: Tree,
    path: str,
    leave_out: Callable[[str], None],
    *,
    report_special_files: bool = True,
    settle_s: float = 0,
) -> tuple[FileFacts, Iterator[bytes]]:
    """Return the facts about a file or folder, and an archive of it.

    With `settle_s`, the archive has only files that their writers have finished; see `WriteDetector`.
    """
    place, name = tree.require_entry(path), get_archive_name(path)
    tree.require_readable(place, path)
    packer = Packer(
        tree,
        leave_out,
        report_special_files=report_special_files,
        writes=WriteDetector(settle_s) if settle_s else None,
    )
    return build_file_facts(place) | {"name": name}, packer.pack(place, name)


def get_archive_name(path: str) -> str:
    """Return the name that a file or folder has in its archive. `/.` at the end means only what is in it."""
    last = path.rstrip("/").rpartition("/")[2]
    return "." if last in ("", "..") else last


def read_file_chunks(handle: int, size: int, path: str) -> Iterator[bytes]:
    """Yield the next bytes of an open file. `path` is its name for people.

    A Fault ends the whole copy. An archive that went on would put a damaged file in the place of a good one.
    """
    while size:
        try:
            chunk = os.read(handle, min(size, CHUNK_BYTES))
        except OSError as error:
            raise FileOperationError("not_read", f"{format_file_name(path)}: {error.strerror}") from None
        if not chunk:
            raise FileOperationError("changed", f"{format_file_name(path)} became shorter while it was read")
        size -= len(chunk)
        yield chunk


class Packer:
    """Makes a tar archive of a file or folder. `leave_out` is called with each thing that cannot be in it."""

    def __init__(
        self,
        tree: Tree,
        leave_out: Callable[[str], None],
        *,
        report_special_files: bool,
        writes: WriteDetector | None = None,
        is_skipped: Callable[[str], bool] = lambda name: False,
    ) -> None:
        self._is_skipped = is_skipped  # by the name in the archive
        self._writes = writes
        self._tree = tree
        self._leave_out = leave_out
        self._report_special_files = report_special_files  # sockets, pipes and devices
        self._seen: dict[tuple[int, int], str] = {}

    def pack(self, place: FolderEntry, name: str) -> Iterator[bytes]:
        """Yield the archive, in which the place has this name."""
        waiting: list[Iterator[tuple[FolderEntry, str]]] = [iter([(place, name)])]
        path = name
        while waiting:
            try:
                next_entry = next(waiting[-1], None)
                if next_entry is None:
                    waiting.pop()
                    continue
                entry, path = next_entry
                if self._is_skipped(path):
                    continue
                yield from self._pack_entry(entry, path)
                if entry.kind == "folder" and entry.status and entry.status.st_dev not in self._tree.closed:
                    waiting.append(
                        self._list_children(os.open(entry.name, FOLDER, dir_fd=entry.folder), path)
                    )
            except FileNotFoundError:
                continue  # it has just been deleted
            except OSError as error:
                self._leave_out(f"{format_file_name(path)}: {error.strerror}")
        yield bytes(tarfile.RECORDSIZE)

    def _list_children(self, handle: int, path: str) -> Iterator[tuple[FolderEntry, str]]:
        try:
            for name in sorted(os.listdir(handle)):  # noqa: PTH208
                with suppress(FileNotFoundError):
                    status = os.stat(name, dir_fd=handle, follow_symlinks=False)  # noqa: PTH116
                    yield FolderEntry(handle, name, status), f"{path}/{name}"
        finally:
            os.close(handle)

    def _pack_entry(self, place: FolderEntry, path: str) -> Iterator[bytes]:
        handle, status = -1, place.status
        assert status is not None
        info = tarfile.TarInfo(path)
        if place.kind == "other":
            if self._report_special_files:
                self._leave_out(f"{format_file_name(path)} {NO_CONTENT}")
            return
        if self._tree.is_withheld(place):
            self._leave_out(f"{format_file_name(path)} {WITHHELD}")
            return
        info.type = TYPES[place.kind]
        if place.kind == "link":
            info.linkname = os.readlink(place.name, dir_fd=place.folder)  # noqa: PTH115
        elif place.kind == "file":
            first = (
                self._seen.setdefault((status.st_dev, status.st_ino), path) if status.st_nlink > 1 else path
            )
            if first != path:
                info.type, info.linkname = tarfile.LNKTYPE, first
            else:
                handle = place.open()
                if self._writes and not self._writes.wait_until_finished(handle, place.name):
                    os.close(handle)
                    self._seen.pop((status.st_dev, status.st_ino), None)
                    self._leave_out(f"{format_file_name(path)} is still being written; try again later")
                    return
                status = os.fstat(handle)
                info.size = status.st_size
        info.mode, info.mtime = status.st_mode & MODE_BITS, status.st_mtime_ns // NS
        if status.st_mtime_ns % NS:  # make tells files of the same second apart
            info.pax_headers = {"mtime": f"{Decimal(status.st_mtime_ns) / NS:f}"}
        info.uid, info.gid = status.st_uid, status.st_gid
        try:
            yield info.tobuf(tarfile.PAX_FORMAT, "utf-8", "surrogateescape")
            if handle >= 0:
                yield from read_file_chunks(handle, info.size, path)
                yield bytes(-info.size % tarfile.BLOCKSIZE)
                if self._writes and not self._writes.is_intact(handle, status, place.name):
                    self._seen.pop((status.st_dev, status.st_ino), None)
                    self._leave_out(f"{format_file_name(path)} changed while it was read; try again")
                    info.type, info.size, info.pax_headers = tarfile.FIFOTYPE, 0, {RETRACTION: "1"}
                    yield info.tobuf(tarfile.PAX_FORMAT, "utf-8", "surrogateescape")
        finally:
            if handle >= 0:
                os.close(handle)
