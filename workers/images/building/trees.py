"""Reads the files of the uploaded folder and of an image in the same way. Links never lead out of either."""

from __future__ import annotations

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

from deployments.spec.formats.archives import BUFFER_BYTES, open_chunk_stream
from deployments.spec.formats.entries import (
    FILE,
    FOLDER,
    LINK,
    BundleEntry,
    decode_file_name,
    describe_link_escape,
)
from deployments.spec.formats.ignore import IgnorePatterns
from deployments.spec.formats.paths import normalize_from_root
from workers.executors.base import Cause
from workers.executors.docker.dialects.podman import facts_of
from workers.executors.docker.engine import Engine
from workers.executors.docker.rules.container import GO_FOLDER
from workers.executors.docker.rules.dockerfile import Unbuildable, place_of
from workers.executors.docker.rules.instructions.copies import WILDCARD
from workers.executors.order import Context
from workers.images.building.layer import new_entry

LINKS_MAX: Final = 40
TABLE_MAX_BYTES: Final = 1 << 20
KINDS: Final = {FILE: tarfile.REGTYPE, FOLDER: tarfile.DIRTYPE, LINK: tarfile.SYMTYPE}
# The engine puts these into every container. They are no part of its image.
OF_ENGINE: Final = frozenset(
    {"/.dockerenv", "/dev/console", "/dev/pts", "/dev/shm", "/etc/hostname", "/etc/hosts", "/etc/resolv.conf"}
)
# The path of an entry below the top of a walk, which itself has an empty one; the entry; its content.
Item = tuple[str, tarfile.TarInfo, Iterable[bytes]]


@dataclass(frozen=True, slots=True)
class Found:
    """A file, a folder, or a link with its target."""

    folder: bool = False
    link: str = ""


class Tree(Protocol):
    """Files by their absolute paths. No folder on the way to a path may be a link: see `followed`."""

    def look(self, path: str) -> Found | None:
        """Return what lies at a path; None if nothing does."""

    def walk(self, path: str) -> Generator[Item]:
        """Yield what lies at a path, and all below it. The content of an item can be read until the next one comes."""


class FolderTree:
    """The uploaded folder. Its files belong to root."""

    def __init__(self, context: Context) -> None:
        self._context = context

    @cached_property
    def _entries(self) -> list[tuple[str, BundleEntry]]:
        return [
            (f"/{decode_file_name(one.path)}" if one.path_segments else "/", one)
            for one in self._context.entries()
        ]

    @cached_property
    def _numbers(self) -> dict[str, int]:
        return {path: number for number, (path, _) in enumerate(self._entries)}

    @cached_property
    def leads_out(self) -> bool:
        """Whether a link leads out of the folder. The engine gets such a link only as a part of a layer."""
        return any(
            one.type == LINK and describe_link_escape(one.to, len(one.path_segments) - 1)
            for _, one in self._entries
        )

    def look(self, path: str) -> Found | None:
        """Return what lies at a path."""
        if path not in self._numbers:
            return None
        entry = self._entries[self._numbers[path]][1]
        return Found(entry.type == FOLDER, decode_file_name(entry.to))

    def walk(self, path: str) -> Generator[Item]:
        """Yield what lies at a path, and all below it."""
        top = path.rstrip("/") + "/"
        rest = islice(self._entries, self._numbers[path], None)
        for place, entry in takewhile(lambda pair: f"{pair[0]}/".startswith(top), rest):
            made = new_entry(KINDS[entry.type], 0o777 if entry.type == LINK else entry.mode, size=entry.size)
            made.linkname = decode_file_name(entry.to)
            yield place[len(top) :], made, self._context.content(entry)


class ImageTree:
    """An image. `container` returns a container of it that never starts; an empty text if the image has no files."""

    def __init__(self, engine: Engine, container: Callable[[], str], proceed: Callable[[], None]) -> None:
        self._engine, self._container, self._proceed = engine, container, proceed
        self._known: dict[str, Found | None] = {"/": Found(folder=True)}

    def look(self, path: str) -> Found | None:
        """Return what lies at a path."""
        if path not in self._known:
            self._known[path] = self._asked(path) if self._container() else None
        return self._known[path]

    def _asked(self, path: str) -> Found | None:
        self._proceed()
        with self._engine.errors(f"looking for {path}", Cause.BUILD_FAILED):
            try:
                with self._open("HEAD", path) as response:
                    facts = json.loads(base64.b64decode(response.headers["X-Docker-Container-Path-Stat"]))
            except NotFound:
                return None
        link = facts_of(path, facts)["linkTarget"]
        # Podman tells the mode of the target for a link.
        return Found(link=link) if link else Found(folder=bool(facts["mode"] & GO_FOLDER))

    def walk(self, path: str) -> Generator[Item]:
        """Yield what lies at a path, and all below it."""
        if not self._container():
            return
        with (
            self._engine.errors(f"reading {path}", Cause.BUILD_FAILED),
            self._open("GET", path) as response,
            tarfile.open(
                fileobj=open_chunk_stream(response.iter_content(BUFFER_BYTES)), mode="r|"
            ) as archive,
        ):
            while (entry := archive.next()) is not None:
                self._proceed()
                name = _below(path, entry.name)
                if entry.islnk():
                    entry.linkname = _below(path, entry.linkname)
                if posixpath.join(path, name) not in OF_ENGINE:
                    file = archive.extractfile(entry) if entry.isreg() else None
                    yield name, entry, iter(partial(file.read, BUFFER_BYTES), b"") if file else ()

    def _open(self, method: str, path: str) -> requests.Response:
        address = f"/containers/{self._container()}/archive"
        name = path.encode(errors="surrogateescape")
        return self._engine.open(
            method, address, params={"path": name}, headers={"Accept-Encoding": "identity"}
        )


def _below(top: str, name: str) -> str:
    """Return the name of an entry without that of the top, with which the engine begins it."""
    plain = normalize_from_root(name)[1:]
    return plain if top == "/" else plain.partition("/")[2]


def followed(tree: Tree, path: str) -> tuple[str, Found | None]:
    """Return the path at which the links in a path end, and what lies there."""
    place, links = "/", 0
    found: Found | None = Found(folder=True)
    waiting = path.split("/")[::-1]
    while waiting:
        name = waiting.pop()
        if name in ("", "."):
            continue
        if name == "..":
            place = posixpath.dirname(place)
            found = tree.look(place)
            continue
        below = posixpath.join(place, name)
        there = tree.look(below) if found and found.folder else None
        if there and there.link:
            if (links := links + 1) > LINKS_MAX:
                raise Unbuildable(f"the links in {path[:200]} lead in a circle")
            place = "/" if there.link.startswith("/") else place
            waiting += there.link.split("/")[::-1]
        else:
            place, found = below, there
    return place, found


def way_to(path: str) -> list[str]:
    """Return the folders from the first below / down to a path, and the path itself."""
    names = path.split("/")
    return ["/".join(names[:count]) for count in range(2, len(names) + 1) if names[count - 1]]


def missing(tree: Tree, path: str) -> list[str]:
    """Return the part of the way to a path without links that does not exist yet."""
    way = way_to(path)
    for number, place in enumerate(way):
        if (found := tree.look(place)) is None:
            return way[number:]
        if not found.folder and place != path:
            raise Unbuildable(f"{place[:200]} is no folder")
    return []


def matching(tree: Tree, pattern: str) -> list[str]:
    """Return the paths that a source names. One without a wildcard names itself, whether it exists or not."""
    wildcard = WILDCARD.search(pattern)
    if wildcard is None:
        return [pattern]
    plain = pattern[: pattern.rindex("/", 0, wildcard.start())]
    top, found = followed(tree, plain)
    if found is None or not found.folder:
        return []
    rest = pattern[len(plain) + 1 :]
    # In a source, two stars mean the same as one.
    patterns = IgnorePatterns(f"/{rest.replace('**', '*')}".encode(), "the source")
    names = (name for name, _, _ in tree.walk(top) if name and name.count("/") == rest.count("/"))
    return [place_of(name, top) for name in sorted(names) if patterns.matches(name)]


def beginning(tree: Tree, path: str, most_bytes: int = TABLE_MAX_BYTES) -> bytes:
    """Return the first bytes of a file; none if there is no such file."""
    place, found = followed(tree, path)
    if found is None or found.folder:
        return b""
    data = b""
    with closing(tree.walk(place)) as items:
        for chunk in (chunk for _, _, content in items for chunk in content):
            if len(data := data + chunk) >= most_bytes:
                break
    return data
