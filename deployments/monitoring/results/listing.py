"""Lists the files in a job's results with a bounded number of requests, one for each folder."""

from __future__ import annotations

import heapq
import posixpath
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Final

from pydantic import BaseModel

FOLDERS_MAX: Final = 16
FILES_MAX: Final = 10_000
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
class ResultFile:
    """A file in the results. `path` is absolute, and `name` begins as the job's `results` do: out/metrics.csv."""

    path: str
    name: str
    size_bytes: int
    changed_at: datetime

    @property
    def base_name(self) -> str:
        """The name without its folders."""
        return posixpath.basename(self.path)


@dataclass(frozen=True, slots=True)
class ResultsListing:
    """The files in the results, the newest first. Unless `is_complete`, there are more than these."""

    files: tuple[ResultFile, ...] = ()
    is_complete: bool = True


def list_result_files(places: Mapping[str, str], inspect: Callable[[str], PathInfo | None]) -> ResultsListing:
    """Return the files at and below `places`, which has the absolute path for each entry of `results`.

    `inspect` returns None for a path that does not exist. Links are not followed. The folders that changed last are
    read first, so that the limits leave out old files.
    """
    files: dict[str, ResultFile] = {}
    unread = sorted((-TIME_MAX_S, path, posixpath.normpath(name)) for name, path in places.items())
    is_complete = True
    for _ in range(len(places) + FOLDERS_MAX):
        if not unread or len(files) >= FILES_MAX:
            break
        _, path, name = heapq.heappop(unread)
        if (info := inspect(path)) is None:
            continue
        if info.type == "file":
            files[path] = _build_file(path, name, info)
        is_complete &= info.total <= len(info.entries)
        for entry in info.entries:
            entry_path = posixpath.join(path, entry.name)
            entry_name = posixpath.normpath(f"{name}/{entry.name}")
            if not entry.exact:  # no request can name it
                is_complete = False
            elif entry.type == "file":
                files[entry_path] = _build_file(entry_path, entry_name, entry)
            elif entry.type == "folder":
                heapq.heappush(unread, (-entry.changed, entry_path, entry_name))
    newest_first = sorted(files.values(), key=lambda file: (-file.changed_at.timestamp(), file.name))
    is_complete &= not unread and len(files) <= FILES_MAX
    return ResultsListing(tuple(newest_first[:FILES_MAX]), is_complete)


def _build_file(path: str, name: str, info: PathInfo) -> ResultFile:
    changed_at = datetime.fromtimestamp(min(max(info.changed, 0), TIME_MAX_S), UTC)
    return ResultFile(path, name, info.size, changed_at)
