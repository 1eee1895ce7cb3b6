"""Carries out COPY and ADD as BuildKit does. The node puts the layer together, and the engine adds it to the image."""

from __future__ import annotations

import io
import posixpath
import tarfile
from contextlib import suppress
from dataclasses import replace
from typing import Final

from deployments.spec.formats.entries import BUNDLE_CHUNK_BYTES
from deployments.spec.formats.ignore import IgnorePatterns
from workers.executors.docker.rules.dockerfile import Unbuildable
from workers.executors.docker.rules.instructions.copies import Copy, changed, mode_of_parents, owner_in
from workers.images.building.files import Files
from workers.images.building.layer import Layer, Owner
from workers.images.building.trees import (
    Tree,
    beginning,
    followed,
    matching,
    missing,
    way_to,
)
from workers.images.building.workbench import Workbench

ZSTD: Final = b"\x28\xb5\x2f\xfd"
# bzip2 gives its first byte only after a whole block of 900 kB.
SNIFFED_BYTES: Final = 2 * BUNDLE_CHUNK_BYTES


def copied(bench: Workbench, files: Files, image: str, copy: Copy, source_image: str) -> str:
    """Return the image with the files of a copy, which come from `source_image`, or else from the folder."""
    with files.tree(source_image) as source:
        paths = [path for pattern in copy.sources for path in matching(source, pattern)]
        waiting: list[str] = []
        for path in paths:
            if copy.unpacks and _is_archive(beginning(source, path, SNIFFED_BYTES)):
                image = _added(bench, files, image, replace(copy, sources=tuple(waiting), texts=()), source)
                line = replace(copy, into=True).line(followed(source, path)[0])
                image, waiting = bench.with_lines(image, [line]), []
            else:
                waiting.append(path)
        return _added(bench, files, image, replace(copy, sources=tuple(waiting)), source)


def with_folder(bench: Workbench, files: Files, image: str, path: str, user: str) -> str:
    """Return the image with a working folder. What is missing of it belongs to the `user`."""
    with files.tree(image) as tree, files.layer() as layer:
        for folder in missing(tree, followed(tree, path)[0]):
            layer.add_folder(folder, 0o755, _owner(tree, user))
        return bench.with_layer(image, layer)


def _added(bench: Workbench, files: Files, image: str, copy: Copy, source: Tree) -> str:
    with files.tree(image) as target, files.layer() as layer:
        placing = _Placing(copy, target, layer)
        for path in copy.sources:
            placing.add(source, path)
        for name, text in copy.texts:
            layer.add_file(placing.file(name), text.encode(), placing.mode(0o644), placing.owner or (0, 0))
        return bench.with_layer(image, layer)


class _Placing:
    """Decides where the sources of one copy come to, and adds them to a layer.

    With `--link`, BuildKit copies into an empty image, and lays that over the real one. So it follows no link in the
    destination, and all folders on the way are new.
    """

    def __init__(self, copy: Copy, target: Tree, layer: Layer) -> None:
        self.owner = _owner(target, copy.owner) if copy.owner else None
        self._copy, self._target, self._layer = copy, target, layer
        self._excluded = IgnorePatterns("\n".join(copy.excluded).encode(), "--exclude")
        self._made = {"/"}

    def mode(self, mode: int, *, folder: bool = False) -> int:
        """Return the mode that an entry gets."""
        return changed(mode & 0o7777, self._copy.mode, folder=folder)

    def file(self, name: str) -> str:
        """Return the path of a single file, and add the folders that it needs."""
        place, is_folder = self._destination()
        if is_folder or self._copy.into:
            place = posixpath.join(place, name)
        self._make(posixpath.dirname(place))
        return place

    def add(self, source: Tree, path: str) -> None:
        """Add a file, or the content of a folder."""
        origin, found = followed(source, path)
        if found is None:
            where = f"the stage or image {self._copy.stage}" if self._copy.stage else "the folder"
            hint = "" if self._copy.stage else "; look whether .dockerignore names it"
            raise Unbuildable(f"{where} has no {path[:200]}{hint}")
        if found.folder:
            self._make(place := self._destination()[0])
        else:
            place = self.file(posixpath.basename(path))
        for name, entry, content in source.walk(origin):
            if (found.folder and not name) or (name and self._copy.excluded and self._excluded.matches(name)):
                continue
            entry.uid, entry.gid = self.owner or (entry.uid, entry.gid)
            if not entry.issym():
                entry.mode = self.mode(entry.mode, folder=entry.isdir())
            self._layer.add_below(place, name, entry, content)

    def _destination(self) -> tuple[str, bool]:
        """Return the path of the destination, and whether a folder lies there."""
        place, found = self._copy.destination, None
        if not self._copy.link:
            place, found = followed(self._target, place)
        return place, place in self._made or bool(found and found.folder)

    def _make(self, folder: str) -> None:
        for place in way_to(folder) if self._copy.link else missing(self._target, folder):
            if place not in self._made:
                self._made.add(place)
                self._layer.add_folder(place, mode_of_parents(self._copy.mode), self.owner or (0, 0))


def _owner(tree: Tree, owner: str) -> Owner:
    if owner.replace(":", "").isdecimal():
        return owner_in(owner, "", "")
    passwd, groups = (
        beginning(tree, f"/etc/{name}").decode(errors="replace") for name in ("passwd", "group")
    )
    return owner_in(owner, passwd, groups)


def _is_archive(data: bytes) -> bool:
    """Say whether a file that begins with `data` is a tar archive. Python cannot look into zstd, but the engine can."""
    with suppress(tarfile.TarError, OSError, EOFError), tarfile.open(fileobj=io.BytesIO(data)) as archive:
        return archive.next() is not None
    return data.startswith(ZSTD)
