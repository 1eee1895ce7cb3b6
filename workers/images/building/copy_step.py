"""Carries out COPY and ADD as BuildKit does. The node puts the layer together, and the engine adds it to the image."""

import io
import posixpath
import tarfile
from contextlib import suppress
from dataclasses import replace
from typing import Final

from deployments.formats.entries import BUNDLE_CHUNK_BYTES
from deployments.formats.ignore import IgnorePatterns
from deployments.images.dockerfile import DockerfileError
from workers.docker.rules.build_instructions import (
    Copy,
    apply_chmod,
    compute_parent_mode,
    resolve_owner_ids,
)
from workers.images.building.files import BuildFiles
from workers.images.building.layer import LayerWriter, Owner
from workers.images.building.trees import (
    FileTree,
    expand_source_pattern,
    follow_links,
    list_missing_folders,
    list_path_prefixes,
    read_file_head,
)
from workers.images.building.workbench import Workbench

ZSTD: Final = b"\x28\xb5\x2f\xfd"
# bzip2 gives its first byte only after a whole block of 900 kB.
SNIFFED_BYTES: Final = 2 * BUNDLE_CHUNK_BYTES


def apply_copy(bench: Workbench, files: BuildFiles, image: str, copy: Copy, source_image: str) -> str:
    """Return the image with the files of a copy, which come from `source_image`, or else from the folder."""
    with files.open_tree(source_image) as source:
        paths = [path for pattern in copy.sources for path in expand_source_pattern(source, pattern)]
        waiting: list[str] = []
        for path in paths:
            if copy.unpacks and _is_archive(read_file_head(source, path, SNIFFED_BYTES)):
                image = _add_copy_layer(
                    bench, files, image, replace(copy, sources=tuple(waiting), texts=()), source
                )
                line = replace(copy, into=True).format_line(follow_links(source, path)[0])
                image, waiting = bench.apply_lines(image, [line]), []
            else:
                waiting.append(path)
        return _add_copy_layer(bench, files, image, replace(copy, sources=tuple(waiting)), source)


def add_working_folder(bench: Workbench, files: BuildFiles, image: str, path: str, user: str) -> str:
    """Return the image with a working folder. What is missing of it belongs to the `user`."""
    with files.open_tree(image) as tree, files.open_layer() as layer:
        for folder in list_missing_folders(tree, follow_links(tree, path)[0]):
            layer.add_folder(folder, 0o755, _resolve_owner(tree, user))
        return bench.apply_layer(image, layer)


def _add_copy_layer(bench: Workbench, files: BuildFiles, image: str, copy: Copy, source: FileTree) -> str:
    with files.open_tree(image) as target, files.open_layer() as layer:
        placer = _CopyPlacer(copy, target, layer)
        for path in copy.sources:
            placer.add(source, path)
        for name, text in copy.texts:
            layer.add_file(
                placer.prepare_file_path(name),
                text.encode(),
                placer.compute_mode(0o644),
                placer.owner or (0, 0),
            )
        return bench.apply_layer(image, layer)


class _CopyPlacer:
    """Decides where the sources of one copy come to, and adds them to a layer.

    With `--link`, BuildKit copies into an empty image, and lays that over the real one. So it follows no link in the
    destination, and all folders on the way are new.
    """

    def __init__(self, copy: Copy, target: FileTree, layer: LayerWriter) -> None:
        self.owner = _resolve_owner(target, copy.owner) if copy.owner else None
        self._copy, self._target, self._layer = copy, target, layer
        self._excluded = IgnorePatterns("\n".join(copy.excluded).encode(), "--exclude")
        self._made = {"/"}

    def compute_mode(self, mode: int, *, folder: bool = False) -> int:
        """Return the mode that an entry gets."""
        return apply_chmod(mode & 0o7777, self._copy.mode, folder=folder)

    def prepare_file_path(self, name: str) -> str:
        """Return the path of a single file, and add the folders that it needs."""
        place, is_folder = self._resolve_destination()
        if is_folder or self._copy.into:
            place = posixpath.join(place, name)
        self._add_missing_folders(posixpath.dirname(place))
        return place

    def add(self, source: FileTree, path: str) -> None:
        """Add a file, or the content of a folder."""
        origin, path_info = follow_links(source, path)
        if path_info is None:
            where = f"the stage or image {self._copy.stage}" if self._copy.stage else "the folder"
            hint = "" if self._copy.stage else "; look whether .dockerignore names it"
            raise DockerfileError(f"{where} has no {path[:200]}{hint}")
        if path_info.folder:
            self._add_missing_folders(place := self._resolve_destination()[0])
        else:
            place = self.prepare_file_path(posixpath.basename(path))
        for name, entry, content in source.walk(origin):
            if (path_info.folder and not name) or (
                name and self._copy.excluded and self._excluded.matches(name)
            ):
                continue
            entry.uid, entry.gid = self.owner or (entry.uid, entry.gid)
            if not entry.issym():
                entry.mode = self.compute_mode(entry.mode, folder=entry.isdir())
            self._layer.add_below(place, name, entry, content)

    def _resolve_destination(self) -> tuple[str, bool]:
        """Return the path of the destination, and whether a folder lies there."""
        place, path_info = self._copy.destination, None
        if not self._copy.link:
            place, path_info = follow_links(self._target, place)
        return place, place in self._made or bool(path_info and path_info.folder)

    def _add_missing_folders(self, folder: str) -> None:
        for place in (
            list_path_prefixes(folder) if self._copy.link else list_missing_folders(self._target, folder)
        ):
            if place not in self._made:
                self._made.add(place)
                self._layer.add_folder(place, compute_parent_mode(self._copy.mode), self.owner or (0, 0))


def _resolve_owner(tree: FileTree, owner: str) -> Owner:
    if owner.replace(":", "").isdecimal():
        return resolve_owner_ids(owner, "", "")
    passwd, groups = (
        read_file_head(tree, f"/etc/{name}").decode(errors="replace") for name in ("passwd", "group")
    )
    return resolve_owner_ids(owner, passwd, groups)


def _is_archive(data: bytes) -> bool:
    """Say whether a file that begins with `data` is a tar archive. Python cannot look into zstd, but the engine can."""
    with suppress(tarfile.TarError, OSError, EOFError), tarfile.open(fileobj=io.BytesIO(data)) as archive:
        return archive.next() is not None
    return data.startswith(ZSTD)
