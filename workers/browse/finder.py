"""Finds files by their names below a folder, in one request, however many other files there are."""

import fnmatch
import heapq
import json
import os
import posixpath
import re
import time
from collections.abc import Iterator
from contextlib import suppress
from typing import IO, Final, TypedDict

from workers.browse.tree import (
    FOLDER,
    FileFacts,
    FileOperationError,
    FolderEntry,
    Tree,
    build_file_facts,
)

# For each pattern, so that many files of one kind hide none of another.
MATCHES_MAX: Final = 500
# Each level keeps two handles open.
DEPTH_MAX: Final = 64
SEARCH_S: Final = 20.0
REQUEST_MAX_BYTES: Final = 256 << 10
PATTERNS_MAX: Final = 16


class FindRequest(TypedDict):
    """Shell patterns for the names of files, in any case. `skipped` has absolute paths and names of folders."""

    patterns: list[str]
    skipped: list[str]


def read_find_request(source: IO[bytes]) -> FindRequest:
    """Read one line of JSON. A guest may have sent it, and this program runs outside of the guest's limits."""
    with suppress(ValueError, RecursionError):
        match json.loads(source.readline(REQUEST_MAX_BYTES)):
            case {"patterns": list(patterns), "skipped": list(skipped)} if len(patterns) <= PATTERNS_MAX:
                if all(isinstance(text, str) for text in (*patterns, *skipped)):
                    return {"patterns": patterns, "skipped": skipped}
    raise FileOperationError("malformed", "the search is invalid or too large")


def find_tree_files(tree: Tree, path: str, request: FindRequest) -> FileFacts:
    """Return the facts about a path. The `entries` of a folder are the newest matches, named by their relative paths.

    `total` is more than their number if there may be others. Links are not followed.
    """
    place = tree.require_entry(path)
    if place.kind != "folder":
        return build_file_facts(place)
    search = Search(tree, path, request)
    newest: dict[int, list[tuple[int, int, FileFacts]]] = {}
    count = 0
    for count, (pattern, facts) in enumerate(search.walk_folder(place.folder, place.name, ""), 1):
        heap = newest.setdefault(pattern, [])
        heapq.heappush(heap, (facts["changed"], count, facts))
        if len(heap) > MATCHES_MAX:
            heapq.heappop(heap)
    entries = [facts for heap in newest.values() for _, _, facts in sorted(heap)]
    return build_file_facts(place) | {"total": count + search.has_gaps, "entries": entries}


class Search:
    """One walk below `top`. It `has_gaps` if a folder was too deep or unreadable, or the time too short."""

    def __init__(self, tree: Tree, top: str, request: FindRequest) -> None:
        self._tree, self._top = tree, top
        self._patterns = [re.compile(fnmatch.translate(text), re.IGNORECASE) for text in request["patterns"]]
        self._skipped = frozenset(request["skipped"])
        self._deadline = time.monotonic() + SEARCH_S
        self.has_gaps = False

    def walk_folder(self, above: int, name: str, prefix: str) -> Iterator[tuple[int, FileFacts]]:
        """Yield the matches in and below a folder, each with the index of its pattern."""
        if prefix.count("/") > DEPTH_MAX:
            self.has_gaps = True
            return
        try:
            handle = os.open(name, FOLDER, dir_fd=above)
            try:
                if os.fstat(handle).st_dev not in self._tree.closed:
                    yield from self._walk_children(handle, prefix)
            finally:
                os.close(handle)
        except OSError as error:
            self.has_gaps |= not isinstance(error, FileNotFoundError)

    def _walk_children(self, handle: int, prefix: str) -> Iterator[tuple[int, FileFacts]]:
        with os.scandir(handle) as children:
            for child in children:
                if time.monotonic() > self._deadline:
                    self.has_gaps = True
                    return
                name = child.name
                if child.is_dir(follow_symlinks=False):
                    if self._skipped.isdisjoint((name, posixpath.join(self._top, prefix + name))):
                        yield from self.walk_folder(handle, name, f"{prefix}{name}/")
                    continue
                for index, pattern in enumerate(self._patterns):
                    if pattern.match(name):
                        with suppress(FileNotFoundError):  # it has just been deleted
                            entry = FolderEntry(handle, name, child.stat(follow_symlinks=False))
                            yield index, build_file_facts(entry) | {"name": prefix + name}
                        break
