"""Translate the mounts of files and folders beside the compose file.

Each folder that a service writes is one volume, whose name does not depend on what else the file mounts. A mount of a
folder inside it is a subpath, and a mount of a folder around it gets that volume at its place, too.
"""

from __future__ import annotations

import posixpath
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from typing import Any

from capabilities.rules.product import DMS
from deployments.spec.ensemble import limits
from deployments.spec.ensemble.members.volumes import is_subpath
from deployments.spec.ensemble.workload.files import BUNDLE
from deployments.spec.formats.entries import FILE, FOLDER
from deployments.spec.translate.storage.files import Carried
from deployments.spec.translate.storage.rows import Row
from deployments.spec.translate.storage.written import Near, Written

# Files that many projects mount, and whose names do not show it by an ending.
_FILE_NAMES = frozenset({"Caddyfile", "Corefile"})


def is_file(row: Row, carried: Carried) -> bool:
    """Return whether a file is mounted: it exists, or both paths end like that of a file."""
    if kind := carried.kind(row.source):
        return kind == FILE
    ends = [posixpath.basename(path) for path in (row.source, row.target)]
    return all(posixpath.splitext(end)[1] or end in _FILE_NAMES for end in ends)


@dataclass(slots=True)
class Relative:
    """Collects the `volumes` and `files` for the relative mounts of one service.

    `rows` has all its mounts by their targets. `closed`: its own disk is read-only. `name` gives a folder's volume.
    """

    carried: Carried
    written: Written
    machine: str
    rows: Mapping[str, Row]
    closed: bool
    name: Callable[[str], str]
    volumes: list[dict[str, Any]] = field(default_factory=list)
    files: list[dict[str, Any]] = field(default_factory=list)

    def add(self, row: Row) -> None:
        """Translate one mount."""
        holder = self.written.holder(self.machine, row.source)
        if is_file(row, self.carried):
            self._file(row, holder)
            return
        if row.read_only and self.written.is_elsewhere(self.machine, row.source):
            self._lost(row, f"it does not see what services on other machines write to {row.source[:80]}")
        inner = list(self._inner(row))
        if holder is None and self._read(row, inner):
            return
        holder = holder or Near(row.source, "")
        self._tell(row, holder, filled=self._volume(row, holder))
        self._mount_inside(row, inner)

    def _file(self, row: Row, holder: Near | None) -> None:
        above = self.rows.get(next((up for up in _above(row.target) if up in self.rows), ""))
        fixed = row.read_only or (above.read_only if above else self.closed)
        found = self.carried.file(row.source, row.target, row.path, row.mark, read_only=fixed)
        self.files += found
        name, hint = row.source[:80], "mount the folder that has the file"
        if found and not row.read_only:
            what = (
                "is read-only, like the folder in which it lies" if fixed else "is this container's own copy"
            )
            self._lost(row, f"{name} {what}", f"{hint}, or add :ro")
        elif found and holder:
            self._lost(row, f"{name} is a copy, without what services write to {holder.source[:80]}", hint)

    def _inner(self, row: Row) -> Iterator[Near]:
        """Yield the written folders inside a mounted one, unless another mount of the service covers them."""
        found = self.written.inside(self.machine, row.source)
        self.carried.notes.count(limits.PROJECT_VALUES, len(found), row.path, row.mark)
        for one in found:
            place = posixpath.join(row.target, one.between)
            if (
                is_subpath(one.between)
                and next(up for up in (place, *_above(place)) if up in self.rows) == row.target
            ):
                yield one

    def _read(self, row: Row, inner: list[Near]) -> bool:
        """Mount a folder that nobody writes as files, and say whether that is possible."""
        if digest := self.carried.packed(row.source):
            # Only in a volume can the node make the mount point of a folder that does not exist yet.
            if any(self.carried.kind(one.source) != FOLDER for one in inner):
                return False
            self.files.append({"path": row.target, BUNDLE: digest})
            self._mount_inside(row, inner)
            return True
        if texts := self.carried.texts(row.source, row.target):
            self.files += texts
            said = f"the files of {row.source[:80]} are copied between those of the image"
            self._lost(row, said, f"{DMS} deploy, in the folder of the compose file, mounts the folder")
        return bool(texts)

    def _mount_inside(self, row: Row, inner: list[Near]) -> None:
        for one in inner:
            place = posixpath.join(row.target, one.between)
            self._volume(replace(row, target=place), Near(one.source, ""))
            said = f"{place[:80]} is a mount of its own: the volume {self.name(one.source)}, for {one.source[:80]}"
            self._lost(row, said, "the service cannot rename or delete that folder")

    def _volume(self, row: Row, holder: Near) -> bool:
        """Mount the volume of a folder, and say whether it begins with files."""
        folder = holder.source.rstrip("/") or "."
        options = {"read_only": row.read_only, "subpath": holder.between, "stands_for": folder}
        volume = {"type": "local", "src": self.name(holder.source), "mount_destination": row.target}
        self.volumes.append(volume | {key: value for key, value in options.items() if value})
        if digest := self.carried.packed(holder.source):
            self.files.append({"path": row.target, BUNDLE: digest})
        return bool(digest)

    def _tell(self, row: Row, holder: Near, *, filled: bool) -> None:
        source, name = holder.source[:80], self.name(holder.source)
        if filled:
            said = f"the service works on a copy of {source}: the volume {name}, which begins with its files"
            hint = (
                "`apply` merges what you change here into the volume, and keeps what the service has written"
            )
        else:
            said = f"{source} is empty or not here: it becomes the volume {name}, empty at first"
            hint = "copy the files into it once, or build them into the image"
        self._lost(row, said, hint)

    def _lost(self, row: Row, said: str, hint: str = "") -> None:
        self.carried.notes.lost(row.path, row.mark, said, hint)


def _above(place: str) -> Iterator[str]:
    """Yield the folders above a plain absolute path, the nearest first."""
    while place != "/":
        place = place.rpartition("/")[0] or "/"
        yield place
