"""Packs what an ended job has changed in its project folder, without reading the unchanged files."""

import errno
import os
import posixpath
import stat
from collections.abc import Callable, Generator, Iterator, Mapping
from contextlib import closing
from itertools import islice
from pathlib import Path, PurePosixPath
from typing import Final

from deployments.formats.archives import (
    BLOCK,
    BUFFER_BYTES,
    END,
    ArchiveFilter,
    build_entry_header,
    coalesce_chunks,
    make_root_renamer,
    open_chunk_stream,
)
from deployments.formats.entries import FILE, FOLDER, LINK, MODE_MAX, BundleEntry, format_mtime
from workers.docker.projects.folder import LISTED_MAX, TOP, Comparison, ProjectFolder

# Each path that the engine has to read costs a call. For more, it reads the whole folder.
ENGINE_READS_MAX: Final = 32
TYPES: Final = {stat.S_IFREG: FILE, stat.S_IFDIR: FOLDER, stat.S_IFLNK: LINK}
# Returns the engine's archive of a path in the folder.
OpenArchive = Callable[[str], Generator[bytes]]


def open_changes_archive(
    folder: ProjectFolder, top: str, name: str, is_skipped: Callable[[str], bool], open_archive: OpenArchive
) -> tuple[Generator[bytes], list[str]] | None:
    """Return a tar archive of the changes in the folder `top`, called `name`, and the uploaded paths without any.

    Those paths, and the ones that the functions get, begin at `top`. Return None if the engine has to read everything.
    """
    try:
        comparison = folder.compare()
        if TOP in comparison.changed or top not in comparison.folders:
            return None
        if top != TOP:
            folder, comparison = folder.narrow_to(top), comparison.narrow_to(top)
        changes = _list_changes(folder, comparison, is_skipped, with_all_folders=top != TOP)
    except OSError:  # as for a path that is too long
        return None
    closed = [path for path, status in changes.items() if status is None]
    # The engine's requests have no place for a name that is not UTF-8.
    if len(closed) > ENGINE_READS_MAX or TOP in closed or not all(map(str.isprintable, closed)):
        return None
    uid, gid = comparison.stamps.user
    unchanged = [*comparison.unchanged, *comparison.folders]
    return _stream_changes(folder, name, changes, (uid, gid), open_archive), unchanged


def _list_changes(
    folder: ProjectFolder,
    comparison: Comparison,
    is_skipped: Callable[[str], bool],
    *,
    with_all_folders: bool,
) -> dict[str, os.stat_result | None]:
    """Return the changed paths after the folders above them. Those that the engine has to read have no status."""
    owner = tuple(comparison.stamps.owner)
    changes: dict[str, os.stat_result | None] = {TOP: comparison.folders[TOP]}
    if with_all_folders:  # a part of the project is a result as a whole
        changes |= comparison.folders
    for top in comparison.changed:
        for above in map(str, reversed(PurePosixPath(top).parents)):
            changes[above] = comparison.folders[above]
        changes.update(islice(folder.walk(top, is_skipped), LISTED_MAX + 1))
        if len(changes) > LISTED_MAX:
            raise OSError(errno.E2BIG, "too many files")
    listed: dict[str, os.stat_result | None] = {}
    for path, status in changes.items():
        if path == TOP or listed.get(posixpath.dirname(path) or TOP):  # else it comes with its folder
            listed[path] = status if status and _can_pack(folder.files / path, status, owner) else None
    return listed


def _can_pack(place: Path, status: os.stat_result, owner: tuple[int, ...]) -> bool:
    """Say whether the site can pack an entry. Only the engine knows which user of the container another owner is."""
    if stat.S_IFMT(status.st_mode) not in (stat.S_IFREG, stat.S_IFDIR):
        return True
    return (status.st_uid, status.st_gid) == owner and os.access(place, os.R_OK)


def _stream_changes(
    folder: ProjectFolder,
    name: str,
    changes: Mapping[str, os.stat_result | None],
    user: tuple[int, int],
    open_archive: OpenArchive,
) -> Generator[bytes]:
    for path, status in changes.items():
        archive_name = os.fsencode(posixpath.normpath(f"{name}/{path}"))
        if status is None:
            with closing(open_archive(path)) as chunks, open_chunk_stream(chunks) as archive:
                renamed = ArchiveFilter(make_root_renamer(archive_name)).filter_entries(archive)
                yield from coalesce_chunks(renamed)
        elif stat.S_IFMT(status.st_mode) in TYPES:
            yield from _stream_entry(folder, path, status, archive_name, user)
    yield END


def _stream_entry(
    folder: ProjectFolder, path: str, status: os.stat_result, name: bytes, user: tuple[int, int]
) -> Iterator[bytes]:
    place, kind = folder.files / path, TYPES[stat.S_IFMT(status.st_mode)]
    entry = BundleEntry(
        name,
        kind,
        status.st_mode & MODE_MAX,
        status.st_size if kind == FILE else 0,
        to=os.readlink(bytes(place)) if kind == LINK else b"",  # noqa: PTH115 - a Path would normalize it
    )
    yield build_entry_header(entry, name, user, format_mtime(status.st_mtime_ns))
    if entry.size:
        with place.open("rb") as file:
            for offset in range(0, entry.size, BUFFER_BYTES):
                yield file.read(min(BUFFER_BYTES, entry.size - offset))
        yield bytes(-entry.size % BLOCK)
