"""Reads the entries of a tar archive into a version of results."""

import io
import tarfile
from collections.abc import Callable
from dataclasses import replace
from typing import Final

from deployments.formats.archives import FILES, TarEntry, iter_archive_entries
from deployments.formats.entries import (
    FILE,
    FOLDER,
    LINK,
    BundleEntry,
    InvalidBundleError,
    is_target,
    quote_file_name,
)
from workers.results.builder import ResultsBuilder

# Files stay readable even if the job has removed its own permission.
MODE_FLOORS: Final = {FILE: 0o400, FOLDER: 0o500, LINK: 0}


def import_archive(
    builder: ResultsBuilder,
    archive: io.BufferedReader,
    locate: Callable[[bytes], bytes],
    admit: Callable[[bytes, int], bool] = lambda path, size: True,
    earlier_files: Callable[[bytes], BundleEntry | None] = lambda name: None,
) -> list[str]:
    """Add the files, folders and links of an archive. Return why entries could not be stored.

    `locate` returns the path in the bundle for a name, empty to leave it out. `admit` is asked before each entry is
    read, with its path and size. `earlier_files` finds the first name of a hard link in another position.
    Raise InvalidArchiveError.
    """
    problems = []
    # By their names, also the unchanged uploads: a hard link has only the name of its content.
    files: dict[bytes, BundleEntry] = {}
    for item, content in iter_archive_entries(archive):
        path = locate(item.name.removesuffix(b"/"))
        if not path or builder.is_skipped(path) or (kind := _classify_entry(item)) is None:
            continue
        entry = item.to_bundle_entry(path, kind)
        if item.kind == tarfile.LNKTYPE:
            if (first := files.get(item.to) or earlier_files(item.to)) is None:
                name, first_name = quote_file_name(item.name), quote_file_name(item.to)
                problems.append(f"{name} is another name of {first_name}, which is missing")
                continue
            entry = replace(first, path=path)
        if not admit(path, entry.size) or (kind == LINK and not is_target(entry.to)):
            continue
        if item.kind in FILES:
            entry = files[item.name] = replace(entry, chunks=builder.store_content(content, entry.size))
        if MODE_FLOORS[kind] & ~entry.mode:
            entry = replace(entry, mode=entry.mode | MODE_FLOORS[kind])
        try:
            builder.add_entry(entry)
        except InvalidBundleError:
            problems.append(f"{quote_file_name(item.name)} has a name that cannot be stored")
    return problems


def _classify_entry(item: TarEntry) -> str | None:
    """Return the type of a bundle's entry; None for a device, a pipe or a socket, which have no content."""
    if item.kind in FILES or item.kind == tarfile.LNKTYPE:
        return FILE
    return {tarfile.DIRTYPE: FOLDER, tarfile.SYMTYPE: LINK}.get(item.kind)
