"""Reads the files of the uploaded folder and of an image in the same way. Links never lead out of either."""

import base64
import json
import posixpath
import tarfile
from collections.abc import Callable, Generator, Iterable
from contextlib import closing
from dataclasses import dataclass
from functools import cached_property, partial
from itertools import islice, takewhile
from typing import Final, Protocol

import requests
from docker.errors import NotFound

from deployments.formats.archives import BUFFER_BYTES, open_chunk_stream
from deployments.formats.entries import (
    FILE,
    FOLDER,
    LINK,
    BundleEntry,
    decode_file_name,
    describe_link_escape,
)
from deployments.formats.ignore import IgnorePatterns
from deployments.formats.paths import normalize_from_root
from deployments.images.dockerfile import DockerfileError, resolve_build_path
from workers.docker.engine import Engine
from workers.docker.podman import normalize_path_stat
from workers.docker.rules.build_instructions import WILDCARD
from workers.docker.rules.container import GO_FOLDER
from workers.executors.base import Cause
from workers.executors.order import BuildContext
from workers.images.building.layer import build_tar_entry

LINKS_MAX: Final = 40
TABLE_MAX_BYTES: Final = 1 << 20
KINDS: Final = {FILE: tarfile.REGTYPE, FOLDER: tarfile.DIRTYPE, LINK: tarfile.SYMTYPE}
# The engine puts these into every container. They are no part of its image.
ENGINE_FILES: Final = frozenset(
    {"/.dockerenv", "/dev/console", "/dev/pts", "/dev/shm", "/etc/hostname", "/etc/hosts", "/etc/resolv.conf"}
)
# The path of an entry below the top of a walk, which itself has an empty one; the entry; its content.
TreeItem = tuple[str, tarfile.TarInfo, Iterable[bytes]]


@dataclass(frozen=True, slots=True)
class PathInfo:
    """A file, a folder, or a link with its target."""

    folder: bool = False
    link: str = ""


class FileTree(Protocol):
    """Files by their absolute paths. No folder on the way to a path may be a link: see `followed`."""

    def stat(self, path: str) -> PathInfo | None:
        """Return what lies at a path; None if nothing does."""

    def walk(self, path: str) -> Generator[TreeItem]:
        """Yield what lies at a path, and all below it. The content of an item can be read until the next one comes."""


class FolderTree:
    """The uploaded folder. Its files belong to root."""

    def __init__(self, context: BuildContext) -> None:
        self._context = context

    @cached_property
    def _entries(self) -> list[tuple[str, BundleEntry]]:
        return [
            (f"/{decode_file_name(entry.path)}" if entry.path_segments else "/", entry)
            for entry in self._context.entries()
        ]

    @cached_property
    def _numbers(self) -> dict[str, int]:
        return {path: number for number, (path, _) in enumerate(self._entries)}

    @cached_property
    def has_escaping_link(self) -> bool:
        """Whether a link leads out of the folder. The engine gets such a link only as a part of a layer."""
        return any(
            entry.type == LINK and describe_link_escape(entry.to, len(entry.path_segments) - 1)
            for _, entry in self._entries
        )

    def stat(self, path: str) -> PathInfo | None:
        """Return what lies at a path."""
        if path not in self._numbers:
            return None
        entry = self._entries[self._numbers[path]][1]
        return PathInfo(entry.type == FOLDER, decode_file_name(entry.to))

    def walk(self, path: str) -> Generator[TreeItem]:
        """Yield what lies at a path, and all below it."""
        top = path.rstrip("/") + "/"
        rest = islice(self._entries, self._numbers[path], None)
        for place, entry in takewhile(lambda pair: f"{pair[0]}/".startswith(top), rest):
            tar_entry = build_tar_entry(
                KINDS[entry.type], 0o777 if entry.type == LINK else entry.mode, size=entry.size
            )
            tar_entry.linkname = decode_file_name(entry.to)
            yield place[len(top) :], tar_entry, self._context.content(entry)


class ImageTree:
    """An image. `container` returns a container of it that never starts; an empty text if the image has no files."""

    def __init__(self, engine: Engine, container: Callable[[], str], proceed: Callable[[], None]) -> None:
        self._engine, self._container, self._proceed = engine, container, proceed
        self._stat_cache: dict[str, PathInfo | None] = {"/": PathInfo(folder=True)}

    def stat(self, path: str) -> PathInfo | None:
        """Return what lies at a path."""
        if path not in self._stat_cache:
            self._stat_cache[path] = self._fetch_stat(path) if self._container() else None
        return self._stat_cache[path]

    def _fetch_stat(self, path: str) -> PathInfo | None:
        self._proceed()
        with self._engine.translate_errors(f"looking for {path}", Cause.BUILD_FAILED):
            try:
                with self._open("HEAD", path) as response:
                    facts = json.loads(base64.b64decode(response.headers["X-Docker-Container-Path-Stat"]))
            except NotFound:
                return None
        link = normalize_path_stat(path, facts)["linkTarget"]
        # Podman tells the mode of the target for a link.
        return PathInfo(link=link) if link else PathInfo(folder=bool(facts["mode"] & GO_FOLDER))

    def walk(self, path: str) -> Generator[TreeItem]:
        """Yield what lies at a path, and all below it."""
        if not self._container():
            return
        with (
            self._engine.translate_errors(f"reading {path}", Cause.BUILD_FAILED),
            self._open("GET", path) as response,
            tarfile.open(
                fileobj=open_chunk_stream(response.iter_content(BUFFER_BYTES)), mode="r|"
            ) as archive,
        ):
            while (entry := archive.next()) is not None:
                self._proceed()
                name = _strip_top(path, entry.name)
                if entry.islnk():
                    entry.linkname = _strip_top(path, entry.linkname)
                if posixpath.join(path, name) not in ENGINE_FILES:
                    file = archive.extractfile(entry) if entry.isreg() else None
                    yield name, entry, iter(partial(file.read, BUFFER_BYTES), b"") if file else ()

    def _open(self, method: str, path: str) -> requests.Response:
        address = f"/containers/{self._container()}/archive"
        name = path.encode(errors="surrogateescape")
        return self._engine.open_stream(
            method, address, params={"path": name}, headers={"Accept-Encoding": "identity"}
        )


def _strip_top(top: str, name: str) -> str:
    """Return the name of an entry without that of the top, with which the engine begins it."""
    plain = normalize_from_root(name)[1:]
    return plain if top == "/" else plain.partition("/")[2]


def follow_links(tree: FileTree, path: str) -> tuple[str, PathInfo | None]:
    """Return the path at which the links in a path end, and what lies there."""
    place, links = "/", 0
    path_info: PathInfo | None = PathInfo(folder=True)
    waiting = path.split("/")[::-1]
    while waiting:
        name = waiting.pop()
        if name in ("", "."):
            continue
        if name == "..":
            place = posixpath.dirname(place)
            path_info = tree.stat(place)
            continue
        below = posixpath.join(place, name)
        child_info = tree.stat(below) if path_info and path_info.folder else None
        if child_info and child_info.link:
            if (links := links + 1) > LINKS_MAX:
                raise DockerfileError(f"the links in {path[:200]} lead in a circle")
            place = "/" if child_info.link.startswith("/") else place
            waiting += child_info.link.split("/")[::-1]
        else:
            place, path_info = below, child_info
    return place, path_info


def list_path_prefixes(path: str) -> list[str]:
    """Return the folders from the first below / down to a path, and the path itself."""
    names = path.split("/")
    return ["/".join(names[:count]) for count in range(2, len(names) + 1) if names[count - 1]]


def list_missing_folders(tree: FileTree, path: str) -> list[str]:
    """Return the part of the way to a path without links that does not exist yet."""
    prefixes = list_path_prefixes(path)
    for number, place in enumerate(prefixes):
        if (path_info := tree.stat(place)) is None:
            return prefixes[number:]
        if not path_info.folder and place != path:
            raise DockerfileError(f"{place[:200]} is no folder")
    return []


def expand_source_pattern(tree: FileTree, pattern: str) -> list[str]:
    """Return the paths that a source names. One without a wildcard names itself, whether it exists or not."""
    wildcard = WILDCARD.search(pattern)
    if wildcard is None:
        return [pattern]
    plain = pattern[: pattern.rindex("/", 0, wildcard.start())]
    top, path_info = follow_links(tree, plain)
    if path_info is None or not path_info.folder:
        return []
    rest = pattern[len(plain) + 1 :]
    # In a source, two stars mean the same as one.
    patterns = IgnorePatterns(f"/{rest.replace('**', '*')}".encode(), "the source")
    names = (name for name, _, _ in tree.walk(top) if name and name.count("/") == rest.count("/"))
    return [resolve_build_path(name, top) for name in sorted(names) if patterns.matches(name)]


def read_file_head(tree: FileTree, path: str, max_bytes: int = TABLE_MAX_BYTES) -> bytes:
    """Return the first bytes of a file; none if there is no such file."""
    place, path_info = follow_links(tree, path)
    if path_info is None or path_info.folder:
        return b""
    data = b""
    with closing(tree.walk(place)) as items:
        for chunk in (chunk for _, _, content in items for chunk in content):
            if len(data := data + chunk) >= max_bytes:
                break
    return data
