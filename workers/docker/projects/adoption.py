"""Lets a copy of a project keep the files that its job has written, because the next upload probably has them.

Their hashes are those of the job's results, which the node has read after the job's end. A file that has not changed
since then gets a stamp, like an uploaded one. The next start deletes it unless its upload has this very version.
"""

import os
import posixpath
import stat
from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Final

from deployments.formats.entries import FILE, FOLDER, NS, BundleEntry, parse_mtime_ns
from workers.docker.projects.folder import (
    TICK_NS,
    TOP,
    ProjectFolder,
    Stamps,
    describe_version,
    has_attributes,
    read_record,
    write_record,
)

RECORD: Final = "results.json"
# No folder has this stamp, so the next start gives it its owner, mode and time.
FOLDER_STAMP: Final = (0, 0, FOLDER)


@dataclass(frozen=True, slots=True)
class WrittenFiles:
    """By path, the mode, size, time and chunks of each result. None was read before `read_at_ns`."""

    read_at_ns: int
    files: Mapping[str, tuple[int, int, str, tuple[str, ...]]]


def record_written_files(folder: ProjectFolder, entries: Mapping[str, BundleEntry], read_at_ns: int) -> None:
    """Store the results of an ended job. They get no stamps yet, because they may have to be read once more."""
    files = {path: (entry.mode, entry.size, entry.modified, entry.chunks) for path, entry in entries.items()}
    write_record(folder.root / RECORD, WrittenFiles(read_at_ns, files))


def forget_written_files(folder: ProjectFolder) -> None:
    (folder.root / RECORD).unlink(missing_ok=True)


def adopt_written_files(folder: ProjectFolder) -> None:
    """Stamp the recorded results. No container may have the folder."""
    written, stamps = read_record(folder.root / RECORD, WrittenFiles), folder.read_stamps()
    forget_written_files(folder)
    if written is None or not stamps.paths:
        return
    above, paths = _list_folders_above(written.files), dict(stamps.paths)
    with suppress(OSError):  # as for a folder with too many files
        for path, status in folder.walk(TOP, lambda path: path not in written.files and path not in above):
            if status is None or stamps.match(path, status):
                continue
            if stat.S_ISDIR(status.st_mode):
                if not stamps.has_folder_at(path):
                    paths[path] = FOLDER_STAMP
            elif path in written.files and status.st_ctime_ns < written.read_at_ns - TICK_NS:
                mode, size, modified, chunks = written.files[path]
                entry = BundleEntry(os.fsencode(path), FILE, mode, size, tuple(chunks), modified=modified)
                if _equals_copy(status, entry, stamps) and not has_attributes(folder.files / path):
                    paths[path] = (status.st_ino, status.st_ctime_ns, describe_version(entry, stamps.user))
    folder.write_stamps(replace(stamps, paths=paths))


def _list_folders_above(paths: Iterable[str]) -> set[str]:
    folders = {TOP}
    for path in paths:
        folder = path
        while (folder := posixpath.dirname(folder) or TOP) not in folders:
            folders.add(folder)
    return folders


def _equals_copy(status: os.stat_result, entry: BundleEntry, stamps: Stamps) -> bool:
    """Say whether a file is as the engine would write it. The engine's archives have only whole seconds."""
    return (
        (status.st_mode, status.st_size, status.st_nlink) == (stat.S_IFREG | entry.mode, entry.size, 1)
        and (status.st_uid, status.st_gid) == tuple(stamps.owner)
        and abs(status.st_mtime_ns - parse_mtime_ns(entry.modified or "0")) < NS
        and bool(status.st_ctime_ns % NS)
    )
