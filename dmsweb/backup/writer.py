"""Writes a backup of a site, whether it is running or not."""

import os
import shutil
import sys
import tempfile
from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager
from pathlib import Path

from django.utils import timezone

from capabilities.rules.atomic_files import PRIVATE, open_replacement
from capabilities.rules.refusal import Refusal
from capabilities.rules.version import get_release_version
from dmsweb.backup import archive, databases
from dmsweb.backup.archive import BackupManifest
from dmsweb.backup.contents import (
    LOGS,
    RESULTS,
    UNREADABLE,
    UPLOADS,
    VOLUMES,
    BackupContents,
    ExclusionRule,
    scan_backup_contents,
)
from dmsweb.backup.rows import (
    collect_uploaded_files,
    collect_vm_image_files,
    iter_results_files,
    list_storage_omissions,
)
from dmsweb.database import schema
from dmsweb.home import Home
from node.backup.services import read_site_did_column


def save_site_backup(
    home: Home, target: Path | None, *, logs: bool, results: bool, progress: Callable[[str], None]
) -> BackupManifest:
    """Write a complete backup to `target` (None: standard output), or no file at all; return its manifest.

    Raises Refusal if there is no site, or if the file cannot be written.
    """
    if not schema.list_applied_migrations()["default"]:
        raise Refusal(
            "not_found",
            f"there is no site in {home.root}",
            status=404,
            hint="name the site's folder with --home",
        )
    # The manifest would name this release, which could not restore the backup.
    schema.require_known_migrations()
    try:
        with _use_temporary_folder(target.parent if target else home.path("run")) as folder:
            adding = [rule for rule, wanted in ((LOGS, logs), (RESULTS, results)) if wanted]
            return _save(home, target, folder, adding, progress)
    except OSError as error:
        raise Refusal(
            "cannot_write",
            f"the backup cannot be written: {error.strerror or error} ({error.filename or target})",
            status=507,
            hint="free some space, or write it to another folder",
        ) from error


def collect_backup_files(
    home: Home,
    folder: Path,
    *,
    adding: Collection[ExclusionRule] = (),
    without: Collection[Path] = (),
    for_repository: bool = False,
) -> tuple[BackupManifest, dict[str, Path]]:
    """Return the manifest, still without its `files`, and the files by their names. Copies go into `folder`.

    A repository gets the uploads, too, and stores the volumes beside the site.
    """
    files = {
        f"db/{name}": path
        for name, path in databases.dump_databases(folder, packed=not for_repository).items()
    }
    own = [path.resolve() for path in (folder, *without)]
    contents = scan_backup_contents(home.root.resolve(), adding=adding, without=own)
    # The files of an image or an upload never change, so they need no copy.
    uploads = collect_uploaded_files(home.root) if for_repository else {}
    results = iter_results_files(home.root)
    if RESULTS in adding:
        # These are copied first, because a job that continues deletes its earlier version.
        contents.files.update((path.relative_to(home.root).as_posix(), path) for path in results)
    elif any(results):
        contents.record_omission(RESULTS.what, UPLOADS.patterns[0])
    files = _copy_files(contents, folder / "copies") | collect_vm_image_files(home.root) | uploads | files
    held = (VOLUMES.what, UPLOADS.what) if for_repository else ()
    manifest: BackupManifest = {
        "format": archive.FORMAT,
        "version": get_release_version(),
        "created_at": timezone.now().isoformat(),
        "did": read_site_did_column(),
        "database": databases.get_database_vendor(),
        "migrations": schema.list_applied_migrations(),
        "logs": LOGS in adding,
        "left_out": list_storage_omissions()
        + [omission for omission in contents.left_out if omission["what"] not in held],
    }
    return manifest, files


def _save(
    home: Home,
    target: Path | None,
    folder: Path,
    adding: list[ExclusionRule],
    progress: Callable[[str], None],
) -> BackupManifest:
    progress("copying the databases and the files")
    manifest, files = collect_backup_files(home, folder, adding=adding, without=[target] if target else [])
    manifest["files"] = archive.compute_file_checksums(files)
    progress("writing the backup")
    if target is None:
        archive.write_backup_archive(sys.stdout.buffer, manifest, files)
        sys.stdout.buffer.flush()
        return manifest
    with open_replacement(target, mode=PRIVATE) as out:
        archive.write_backup_archive(out, manifest, files)
        out.flush()
        os.fsync(out.fileno())
        out.seek(0)
        archive.read_backup_archive(out)
    return manifest


def _copy_files(contents: BackupContents, folder: Path) -> dict[str, Path]:
    """Copy the files first, because a running site changes and deletes some between their checksum and the archive."""
    copies = {}
    for name, path in contents.files.items():
        try:
            source = path.open("rb")
        except FileNotFoundError:
            continue
        except PermissionError:
            if name.partition("/")[0] in ("secrets", "key"):
                raise  # a backup without them restores no site
            contents.record_omission(UNREADABLE, name)
            continue
        copies[name] = copy = folder / name
        copy.parent.mkdir(parents=True, exist_ok=True)
        with source, copy.open("wb") as out:
            shutil.copyfileobj(source, out)
    return copies


@contextmanager
def _use_temporary_folder(where: Path) -> Iterator[Path]:
    """Yield a private folder beside the target. The copies are as large as the backup, and /tmp may be in memory."""
    with tempfile.TemporaryDirectory(prefix=".dms-backup-", dir=where) as name:
        yield Path(name)
