"""Translate the mounts of files and folders beside the compose file, including those that services write.

Each folder that a service writes is one volume, whose name does not depend on what else the file mounts. A mount of a
folder inside it is a subpath, and a mount of a folder around it gets that volume at its place, too.
"""

import posixpath
from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from typing import Any

from capabilities.rules.product import DMS
from deployments.compose.storage.files import LocalFiles
from deployments.compose.storage.mount_syntax import ComposeMount
from deployments.ensemble import limits
from deployments.ensemble.fields.volumes import is_subpath
from deployments.ensemble.workload.files import BUNDLE
from deployments.formats.entries import FILE, FOLDER, PATH_MAX

# Files that many projects mount, and whose names do not show it by an ending.
_FILE_NAMES = frozenset({"Caddyfile", "Corefile"})


@dataclass(frozen=True, slots=True)
class RelatedFolder:
    """A written folder as the file names it, and the path between it and another one."""

    source: str
    between: str


class WritableFolders:
    """The folders that services may write, each given with its machine. `real` makes a path absolute."""

    def __init__(self, sources: Iterable[tuple[str, str]] = (), real: Callable[[str], str] = str) -> None:
        self._real = real
        self._sources: dict[str, dict[str, str]] = {}
        for machine, source in sources:
            self._sources.setdefault(self._to_prefix(source), {}).setdefault(machine, source)
        self._places = sorted(self._sources)

    def find_enclosing(self, machine: str, source: str) -> RelatedFolder | None:
        """Return the nearest written folder of a machine that is `source` or has it inside."""
        place = self._to_prefix(source)
        enclosing = next((up for up in self._iter_ancestors(place) if machine in self._sources[up]), None)
        return (
            None
            if enclosing is None
            else RelatedFolder(self._sources[enclosing][machine], place[len(enclosing) : -1])
        )

    def list_nested(self, machine: str, source: str) -> list[RelatedFolder]:
        """Return the written folders of a machine inside a folder, the outer ones first."""
        place = self._to_prefix(source)
        nested = (folder for folder in self._list_descendants(place) if machine in self._sources[folder])
        return [RelatedFolder(self._sources[folder][machine], folder[len(place) : -1]) for folder in nested]

    def is_written_elsewhere(self, machine: str, source: str) -> bool:
        """Say whether a service of another machine writes there."""
        place = self._to_prefix(source)
        return any(
            self._sources[folder].keys() - {machine}
            for folder in (*self._iter_ancestors(place), *self._list_descendants(place))
        )

    def _to_prefix(self, source: str) -> str:
        """Return a path with a slash at its end, so that it is the beginning of just the paths below it."""
        return posixpath.join(self._real(source), "")

    def _iter_ancestors(self, place: str) -> Iterator[str]:
        ends = (at + 1 for at in reversed(range(min(len(place), PATH_MAX))) if place[at] == "/")
        return (place[:end] for end in ends if place[:end] in self._sources)

    def _list_descendants(self, place: str) -> list[str]:
        # In the order of the characters, 0 follows the slash.
        first, end = (bisect_left(self._places, text) for text in (f"{place}\0", f"{place[:-1]}0"))
        return self._places[first:end]


def is_file_mount(row: ComposeMount, local_files: LocalFiles) -> bool:
    """Return whether a file is mounted: it exists, or both paths end like that of a file."""
    if kind := local_files.detect_kind(row.source):
        return kind == FILE
    ends = [posixpath.basename(path) for path in (row.source, row.target)]
    return all(posixpath.splitext(end)[1] or end in _FILE_NAMES for end in ends)


@dataclass(slots=True)
class RelativeMounts:
    """Collects the `volumes` and `files` for the relative mounts of one service.

    `rows` has all its mounts by their targets. `closed`: its own disk is read-only. `name` gives a folder's volume.
    """

    carried: LocalFiles
    written: WritableFolders
    machine: str
    rows: Mapping[str, ComposeMount]
    closed: bool
    name: Callable[[str], str]
    volumes: list[dict[str, Any]] = field(default_factory=list)
    files: list[dict[str, Any]] = field(default_factory=list)

    def add(self, row: ComposeMount) -> None:
        """Translate one mount."""
        holder = self.written.find_enclosing(self.machine, row.source)
        if is_file_mount(row, self.carried):
            self._add_file(row, holder)
            return
        if row.read_only and self.written.is_written_elsewhere(self.machine, row.source):
            self._record_difference(
                row, f"it does not see what services on other machines write to {row.source[:80]}"
            )
        inner = list(self._iter_writable_subfolders(row))
        if holder is None and self._mount_as_files(row, inner):
            return
        holder = holder or RelatedFolder(row.source, "")
        self._report_volume(row, holder, filled=self._add_volume(row, holder))
        self._mount_inside(row, inner)

    def _add_file(self, row: ComposeMount, holder: RelatedFolder | None) -> None:
        above = self.rows.get(next((up for up in _iter_parents(row.target) if up in self.rows), ""))
        fixed = row.read_only or (above.read_only if above else self.closed)
        entries = self.carried.attach_file(row.source, row.target, row.path, row.mark, read_only=fixed)
        self.files += entries
        name, hint = row.source[:80], "mount the folder that has the file"
        if entries and not row.read_only:
            what = (
                "is read-only, like the folder in which it lies" if fixed else "is this container's own copy"
            )
            self._record_difference(row, f"{name} {what}", f"{hint}, or add :ro")
        elif entries and holder:
            self._record_difference(
                row, f"{name} is a copy, without what services write to {holder.source[:80]}", hint
            )

    def _iter_writable_subfolders(self, row: ComposeMount) -> Iterator[RelatedFolder]:
        """Yield the written folders inside a mounted one, unless another mount of the service covers them."""
        subfolders = self.written.list_nested(self.machine, row.source)
        self.carried.notes.charge_limit(limits.PROJECT_VALUES, len(subfolders), row.path, row.mark)
        for subfolder in subfolders:
            place = posixpath.join(row.target, subfolder.between)
            if (
                is_subpath(subfolder.between)
                and next(up for up in (place, *_iter_parents(place)) if up in self.rows) == row.target
            ):
                yield subfolder

    def _mount_as_files(self, row: ComposeMount, inner: list[RelatedFolder]) -> bool:
        """Mount a folder that nobody writes as files, and say whether that is possible."""
        if digest := self.carried.pack_path(row.source):
            # Only in a volume can the node make the mount point of a folder that does not exist yet.
            if any(self.carried.detect_kind(subfolder.source) != FOLDER for subfolder in inner):
                return False
            self.files.append({"path": row.target, BUNDLE: digest})
            self._mount_inside(row, inner)
            return True
        if texts := self.carried.inline_folder(row.source, row.target):
            self.files += texts
            message = f"the files of {row.source[:80]} are copied between those of the image"
            self._record_difference(
                row, message, f"{DMS} deploy, in the folder of the compose file, mounts the folder"
            )
        return bool(texts)

    def _mount_inside(self, row: ComposeMount, inner: list[RelatedFolder]) -> None:
        for subfolder in inner:
            place = posixpath.join(row.target, subfolder.between)
            self._add_volume(replace(row, target=place), RelatedFolder(subfolder.source, ""))
            message = (
                f"{place[:80]} is a mount of its own: "
                f"the volume {self.name(subfolder.source)}, for {subfolder.source[:80]}"
            )
            self._record_difference(row, message, "the service cannot rename or delete that folder")

    def _add_volume(self, row: ComposeMount, holder: RelatedFolder) -> bool:
        """Mount the volume of a folder, and say whether it begins with files."""
        folder = holder.source.rstrip("/") or "."
        options = {
            "read_only": row.read_only,
            "subpath": holder.between,
            "stands_for": folder,
            "shared": row.shared,
        }
        volume = {"type": "local", "src": self.name(holder.source), "mount_destination": row.target}
        self.volumes.append(volume | {key: value for key, value in options.items() if value})
        if digest := self.carried.pack_path(holder.source):
            self.files.append({"path": row.target, BUNDLE: digest})
        return bool(digest)

    def _report_volume(self, row: ComposeMount, holder: RelatedFolder, *, filled: bool) -> None:
        source, name = holder.source[:80], self.name(holder.source)
        if filled:
            message = (
                f"the service works on a copy of {source}: the volume {name}, which begins with its files"
            )
            hint = (
                "`apply` merges what you change here into the volume, and keeps what the service has written"
            )
        else:
            message = f"{source} is empty or not here: it becomes the volume {name}, empty at first"
            hint = "copy the files into it once, or build them into the image"
        self._record_difference(row, message, hint)

    def _record_difference(self, row: ComposeMount, message: str, hint: str = "") -> None:
        self.carried.notes.record_difference(row.path, row.mark, message, hint)


def _iter_parents(place: str) -> Iterator[str]:
    """Yield the folders above a plain absolute path, the nearest first."""
    while place != "/":
        place = place.rpartition("/")[0] or "/"
        yield place
