"""Changes the files at the target of a transfer. It trusts nothing that it is told: another site may be telling it."""

from __future__ import annotations

import os
import stat
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

from workers.storage.browse.space import Space
from workers.storage.browse.tree import FOLDER, PIN, Fault
from workers.storage.transfer.content import digest_of, piece_of
from workers.storage.transfer.listing import (
    PIECE_BYTES,
    Entry,
    folder_at,
    mode_kept,
    named,
    opened,
    pinned,
    stamp_of,
    steps_of,
    walk,
)

# Each name counts with so much, because empty files use up a file system, too.
NAME_BYTES: Final = 512
# So much may be written before the copy is measured, which a short last pass thus never waits for.
UNMEASURED_BYTES: Final = 64 << 20


class Room:
    """Counts the growth of a copy. It may grow by `left` beyond the `counted` bytes that its node last measured.

    That limit knows nothing of other uploads, so each write also takes its bytes from `space`.
    """

    def __init__(
        self, left: int, why: str, counted: int, measure: Callable[[], int], space: Space | None = None
    ) -> None:
        self.space = space or Space()
        self._most, self._why, self._measure = left + counted, why, measure
        self._left, self._measured = min(left, UNMEASURED_BYTES), False

    def grown(self, change: int) -> None:
        """Count a change that was made. Raise Fault if the copy has grown too large by it."""
        self._left -= change
        if change > 0:
            self.demand(0)

    def demand(self, more: int) -> None:
        """Raise Fault unless the copy may still grow by so much."""
        if more > self._left and not self._measured:
            self._left, self._measured = self._most - self._measure(), True
        if more > self._left:
            raise Fault("no_room", f"the copy does not fit: {self._why}")


def used_in(root: int, alive: Callable[[], None]) -> int:
    """Return what the files below a folder count for its room."""
    return sum({status.st_ino: _taken(status) for *_, status in walk(root, alive)}.values())


class Writer:
    """Works on one name after the other. A folder keeps its times and its mode, whatever happens in it.

    A file for which there is no room is removed, unless the folder is `live` and has had it before.
    """

    def __init__(self, root: int, alive: Callable[[], None], room: Room, *, live: bool = False) -> None:
        self._root, self._alive, self._room = root, alive, room
        self._live, self._made = live, ""

    def _stays(self, path: str) -> bool:
        return self._live and path != self._made

    @contextmanager
    def _at(self, path: str) -> Iterator[tuple[int, bytes]]:
        """Yield the open folder of a path, and its last name."""
        *above, name = steps_of(path)
        folder = folder_at(self._root, above)
        before = os.fstat(folder)
        closed = os.geteuid() != 0 and not before.st_mode & stat.S_IWUSR
        try:
            if closed:
                os.fchmod(folder, before.st_mode | stat.S_IRWXU)
            yield folder, name
        except Fault as fault:
            if fault.code == "no_room" and not self._stays(path):
                self._remove(folder, name)
            raise
        finally:
            if closed:
                os.fchmod(folder, stat.S_IMODE(before.st_mode))
            if os.fstat(folder).st_mtime_ns != before.st_mtime_ns:
                os.utime(folder, ns=(before.st_atime_ns, before.st_mtime_ns))
            os.close(folder)

    def remove(self, path: str) -> None:
        """Delete what has this path, with its content."""
        with self._at(path) as (folder, name):
            self._remove(folder, name)

    def _remove(self, folder: int, name: bytes) -> None:
        self._alive()
        with suppress(FileNotFoundError):
            status = _status(folder, name)
            if stat.S_ISDIR(status.st_mode):
                with pinned(folder, name, "folder") as path:
                    Path(path).chmod(stat.S_IRWXU)
                below = os.open(name, FOLDER, dir_fd=folder)
                try:
                    for one in os.listdir(below):  # noqa: PTH208 - a Path has no open folder
                        self._remove(below, os.fsencode(one))
                finally:
                    os.close(below)
                os.rmdir(name, dir_fd=folder)
            else:
                os.unlink(name, dir_fd=folder)
            last = stat.S_ISDIR(status.st_mode) or status.st_nlink == 1
            self._room.grown(-(_taken(status) if last else NAME_BYTES))

    def make(self, entry: Entry) -> None:
        """Make an entry without its content and its attributes."""
        self._room.space.take_entry(self._root, "the copy")
        self._made = entry.path
        with self._at(entry.path) as (folder, name):
            if entry.kind == "folder":
                os.mkdir(name, 0o700, dir_fd=folder)
            elif entry.kind == "link":
                os.symlink(entry.to.encode("latin-1"), name, dir_fd=folder)
            elif entry.kind == "pipe":
                os.mkfifo(name, 0o600, dir_fd=folder)
            elif entry.kind == "file":
                os.close(os.open(name, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600, dir_fd=folder))
            elif entry.kind == "hard":
                with self._at(entry.to) as (other, first), pinned(other, first, "file") as path:
                    os.link(path, name, dst_dir_fd=folder, follow_symlinks=True)
            else:
                raise Fault("malformed", f"{named(entry.path)} is of a kind that no copy has")
            self._room.grown(NAME_BYTES if entry.kind == "hard" else _taken(_status(folder, name)))

    @contextmanager
    def _written(self, path: str) -> Iterator[int]:
        with self._at(path) as (folder, name):
            with pinned(folder, name, "file") as file:
                if not os.access(file, os.R_OK | os.W_OK):
                    Path(file).chmod(0o600)
            with opened(folder, name, os.O_RDWR) as handle:
                before = _taken(os.fstat(handle))
                yield handle
                self._room.grown(_taken(os.fstat(handle)) - before)

    def resize(self, path: str, size: int) -> None:
        """Cut a file off, or let it end with a hole."""
        with self._written(path) as handle:
            os.ftruncate(handle, size)

    def write(self, path: str, number: int, length: int, runs: list[tuple[int, bytes]], digest: str) -> None:
        """Write bytes to their places in a piece of a file, read the piece again, and check it by its hash."""
        with self._written(path) as handle:
            self._reserve_write(path, handle, number, runs)
            for begin, data in runs:
                done = 0
                while done < len(data):
                    done += os.pwrite(handle, data[done:], number * PIECE_BYTES + begin + done)
            if digest_of(piece_of(handle, number, length)) != digest:
                raise Fault("differs", f"{named(path)} has another hash than its source")

    def _reserve_write(self, path: str, handle: int, number: int, runs: list[tuple[int, bytes]]) -> None:
        status = os.fstat(handle)
        size = max([status.st_size, *(number * PIECE_BYTES + begin + len(data) for begin, data in runs)])
        missing = size - _taken(status)
        if (more := min(missing, sum(len(data) for _, data in runs))) > 0:
            if self._stays(path):  # nothing takes its growth back, so the question comes first
                self._room.demand(more)
            self._room.space.take(more, handle, "the copy", expected=missing)

    def finish(self, entry: Entry, owners: bool) -> str:
        """Give an entry its owner, mode and time. Return its stamp."""
        if not entry.path:
            return _attributes(f"/proc/self/fd/{self._root}", entry._replace(kind="folder"), owners)
        with self._at(entry.path) as (folder, name), pinned(folder, name, entry.kind) as path:
            return _attributes(path, entry, owners)


def _attributes(path: str, entry: Entry, owners: bool) -> str:
    """Set the attributes of a pinned file. Such a path means a link itself, and never what that points to."""
    if owners:
        try:
            os.chown(path, entry.uid, entry.gid)
        except PermissionError:
            text = (
                f"{named(entry.path)} belongs to the user {entry.uid}, which takes root or a container engine"
            )
            raise Fault("owners", text) from None
    if entry.kind != "link":
        Path(path).chmod(mode_kept(entry.kind, entry.mode))
    os.utime(path, ns=(entry.mtime_ns, entry.mtime_ns), follow_symlinks=bool(PIN))
    return stamp_of(Path(path).stat(follow_symlinks=bool(PIN)))


def _status(folder: int, name: bytes) -> os.stat_result:
    return os.stat(name, dir_fd=folder, follow_symlinks=False)  # noqa: PTH116 - a Path has no open folder


def _taken(status: os.stat_result) -> int:
    return max(NAME_BYTES, status.st_blocks * 512)
