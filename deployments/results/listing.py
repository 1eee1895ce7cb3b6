"""Lists the files in a job's results: a stored version at once, and a container with a few requests."""

import fnmatch
import heapq
import posixpath
import re
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Final

from pydantic import BaseModel

from deployments.formats.entries import FILE, NS, BundleEntry, parse_mtime_ns

FOLDERS_MAX: Final = 16
FILES_MAX: Final = 10_000
GIVEN_END_BYTES: Final = 1_024
# A program can give a file any time. This is the start of the year 3000.
TIME_MAX_S: Final = 32_503_680_000


class PathInfo(BaseModel):
    """The answer to `look`, which may come from another site. A folder has some of its `total` entries."""

    name: str = ""
    type: str
    size: int = 0
    changed: int = 0
    exact: bool = True
    total: int = 0
    entries: list[PathInfo] = []
    workdir: str = "/"
    notice: str = ""


@dataclass(frozen=True, slots=True)
class GivenContent:
    """The size of a file that a job was given, and the checksum of its last GIVEN_END_BYTES."""

    size_bytes: int
    end_checksum: int


@dataclass(frozen=True, slots=True)
class ResultFile:
    """A file in the results. `path` is absolute, and `name` begins as the job's `results` do: out/metrics.csv."""

    path: str
    name: str
    size_bytes: int
    changed_at: datetime
    # The content that an earlier run had left at this path. Only the files of a search have it.
    given: GivenContent | None = None

    @property
    def base_name(self) -> str:
        """The name without its folders."""
        return posixpath.basename(self.path)


@dataclass(frozen=True, slots=True)
class ResultsListing:
    """The files in the results, the newest first. Unless `is_complete`, there are more than these."""

    files: tuple[ResultFile, ...] = ()
    is_complete: bool = True


def list_stored_files(
    entries: Iterable[BundleEntry],
    places: Mapping[str, str],
    changes_folder: str,
    patterns: Iterable[str] = (),
) -> ResultsListing:
    """Return the files among the entries of a `ResultsReader`, or those whose names match one of the `patterns`."""
    wanted = re.compile("|".join(map(fnmatch.translate, patterns)), re.IGNORECASE)
    prefixes = _map_name_prefixes(places, changes_folder)
    files, is_complete = [], True
    for entry in entries:
        path = f"/{entry.path.decode('utf-8', 'replace')}"
        if entry.type != FILE or not wanted.match(posixpath.basename(path)):
            continue
        if path[1:].encode() != entry.path:  # no request can name it
            is_complete = False
            continue
        place = next(place for place in prefixes if f"{path}/".startswith(f"{place}/"))
        name = posixpath.normpath(prefixes[place] + path.removeprefix(place))
        changed_at = datetime.fromtimestamp(parse_mtime_ns(entry.modified or "0") // NS, UTC)
        files.append(ResultFile(path, name, entry.size, changed_at))
    return _build_listing(files, is_complete=is_complete)


def _map_name_prefixes(places: Mapping[str, str], changes_folder: str) -> dict[str, str]:
    """Return how the names below each place begin. Those in the folder of `keep_changes` are relative to it."""
    prefixes: dict[str, str] = {}
    for name, place in places.items():
        prefixes.setdefault(
            posixpath.normpath(f"/{place.lstrip('/')}"), "." if name == changes_folder else name
        )
    return prefixes


def list_result_files(
    places: Mapping[str, str],
    inspect: Callable[[str], PathInfo | None],
    is_result: Callable[[str, PathInfo], bool] = lambda path, info: True,
    changes_folder: str = "",
) -> ResultsListing:
    """Return the files at and below `places`, which has the absolute path for each entry of `results`.

    `inspect` returns None for a path that does not exist. Links are not followed. The folders that changed last are
    read first, so that the limits leave out old files.
    """
    files: dict[str, ResultFile] = {}
    prefixes = _map_name_prefixes(places, changes_folder)
    unread = sorted((-TIME_MAX_S, path, posixpath.normpath(name)) for path, name in prefixes.items())
    is_complete = True
    for _ in range(len(places) + FOLDERS_MAX):
        if not unread or len(files) >= FILES_MAX:
            break
        _, path, name = heapq.heappop(unread)
        if (info := inspect(path)) is None:
            continue
        if info.type == "file" and is_result(path, info):
            files[path] = _build_file(path, name, info)
        is_complete &= info.total <= len(info.entries)
        for entry in info.entries:
            entry_path = posixpath.join(path, entry.name)
            entry_name = posixpath.normpath(f"{name}/{entry.name}")
            if entry_path in prefixes or not is_result(entry_path, entry):
                continue
            if not entry.exact:  # no request can name it
                is_complete = False
            elif entry.type == "file":
                files[entry_path] = _build_file(entry_path, entry_name, entry)
            elif entry.type == "folder":
                heapq.heappush(unread, (-entry.changed, entry_path, entry_name))
    return _build_listing(list(files.values()), is_complete=is_complete and not unread)


def _build_listing(files: list[ResultFile], *, is_complete: bool) -> ResultsListing:
    newest_first = sorted(files, key=lambda file: (-file.changed_at.timestamp(), file.name))
    return ResultsListing(tuple(newest_first[:FILES_MAX]), is_complete and len(files) <= FILES_MAX)


def _build_file(path: str, name: str, info: PathInfo) -> ResultFile:
    changed_at = datetime.fromtimestamp(min(max(info.changed, 0), TIME_MAX_S), UTC)
    return ResultFile(path, name, info.size, changed_at)
