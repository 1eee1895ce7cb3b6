"""Reads and writes large files of a container that does not run, at their place on this machine.

The engine passes an archive through several pipes, which takes many times as long as a copy. Wherever the site cannot
open the files, or would not see them as the container does, the caller uses the engine.

To restore a large file, the engine creates it empty, which settles its place and its owner. The site then writes the
content.
"""

import os
import stat
from collections.abc import Callable, Generator, Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path, PurePosixPath
from typing import Final, Self

from deployments.formats.entries import BundleEntry
from workers.browse.packer import Packer
from workers.browse.tree import FOLDER, FileOperationError, Tree
from workers.docker.engine import Engine
from workers.docker.folders import set_mode_and_mtime_as_root
from workers.docker.rules.documents import Container
from workers.executors.base import Cause, ExecutorError
from workers.executors.order import LARGE_FILE_BYTES

# The engine is quicker with small files. An entry costs the packer as much as this many bytes cost the engine.
ENTRY_COST_BYTES: Final = 128 << 10
ENTRIES_MAX: Final = 20_000
# The packer holds each folder above an entry open.
DEPTH_MAX: Final = 32
# Only root can set the time of another user's file. A container for that costs as much as this many bytes.
HELPER_COST_BYTES: Final = 256 << 20


@dataclass(frozen=True, slots=True)
class HostPath:
    """A path of a container, as `relative` in a mounted folder or in its own layer. `layers_below` are the image's."""

    folder: Path
    relative: str
    layers_below: tuple[Path, ...] = ()

    @classmethod
    def find(cls, engine: Engine, document: Container, path: str) -> Self | None:
        """Locate an absolute path of an inspected container. None if links, mounts or the engine are in the way."""
        is_idle = (document.get("State") or {}).get("Status") in ("created", "exited")
        if not is_idle or not engine.is_local or engine.is_apart or engine.traits.remaps_users:
            return None
        inside = PurePosixPath(path)
        mounts = {PurePosixPath(mount["Destination"]): mount for mount in document.get("Mounts") or ()}
        if any(inside in point.parents for point in mounts):
            return None
        layers = (document.get("GraphDriver") or {}).get("Data") or {}
        if point := next((point for point in (inside, *inside.parents) if point in mounts), None):
            if mounts[point].get("Type") != "bind":
                return None
            place = cls(Path(mounts[point]["Source"]), str(inside.relative_to(point)))
        elif engine.traits.has_whole_layers and "UpperDir" in layers:
            below = tuple(map(Path, layers.get("LowerDir", "").split(":")))
            place = cls(Path(layers["UpperDir"]), path.lstrip("/"), below)
        else:
            return None
        return place if place._exists_without_links() else None

    def fill(self, entry: BundleEntry, content: Iterable[bytes]) -> bool:
        """Give an empty file of the engine the content and the mode of an entry, and return whether that worked."""
        with suppress(OSError, FileOperationError), self._open_tree() as tree:
            empty = tree.require_entry(self.relative, follow=False)
            if empty.kind != "file" or not empty.status or empty.status.st_size:
                return False
            is_own, modified_ns = os.geteuid() in (0, empty.status.st_uid), empty.status.st_mtime_ns
            if not is_own and entry.size < HELPER_COST_BYTES:
                return False
            with os.fdopen(empty.open(os.O_WRONLY), "wb") as file:
                file.writelines(content)
                file.flush()
                if not is_own:
                    return set_mode_and_mtime_as_root(self.folder, self.relative, entry.mode, modified_ns)
                os.fchmod(file.fileno(), entry.mode)
                os.utime(file.fileno(), ns=(modified_ns, modified_ns))
            return True
        return False

    def open_archive(self, name: str, is_skipped: Callable[[bytes], bool]) -> Generator[bytes] | None:
        """Return an archive with `name` at its top; None if the image has a part of it, or the engine is quicker."""
        with suppress(OSError):
            is_in_image = any(os.path.lexists(layer / self.relative) for layer in self.layers_below)
            if not is_in_image and _is_worth_packing(self.folder / self.relative):
                return self._pack(name, is_skipped)
        return None

    def _pack(self, name: str, is_skipped: Callable[[bytes], bool]) -> Generator[bytes]:
        def is_name_skipped(in_archive: str) -> bool:
            return in_archive != name and is_skipped(os.fsencode(in_archive.partition("/")[2]))

        problems: list[str] = []
        try:
            with self._open_tree() as tree:
                packer = Packer(tree, problems.append, report_special_files=False, is_skipped=is_name_skipped)
                yield from packer.pack(tree.require_entry(self.relative), name)
        except (OSError, FileOperationError) as error:
            problems.append(str(error))
        if problems:
            raise ExecutorError(Cause.GONE, f"reading its files: {problems[0]}")

    def _open_tree(self) -> Tree:
        return Tree(os.open(self.folder.resolve(), FOLDER))

    def _exists_without_links(self) -> bool:
        with suppress(OSError):
            place = self.folder.resolve() / self.relative
            return self.folder.is_dir() and os.path.realpath(place, strict=True) == str(place)
        return False


def _is_worth_packing(top: Path) -> bool:
    """Return whether the site can read all at a path, and its large files outweigh its number of entries."""
    gain_bytes = 0
    for count, (path, status, depth) in enumerate(_walk(top)):
        is_readable = stat.S_ISLNK(status.st_mode) or os.access(path, os.R_OK)
        if count > ENTRIES_MAX or depth > DEPTH_MAX or not is_readable:
            return False
        gain_bytes += status.st_size - ENTRY_COST_BYTES
    return gain_bytes >= LARGE_FILE_BYTES // 2


def _walk(path: Path, depth: int = 0) -> Iterator[tuple[Path, os.stat_result, int]]:
    status = path.lstat()
    yield path, status, depth
    if stat.S_ISDIR(status.st_mode):
        for child in path.iterdir():
            yield from _walk(child, depth + 1)
