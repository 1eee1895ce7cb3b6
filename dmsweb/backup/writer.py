"""Writes a backup of a site, whether it is running or not."""

import os
import shutil
import sys
import tempfile
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import contextmanager, nullcontext
from dataclasses import dataclass
from pathlib import Path

from django.utils import timezone

from capabilities.rules.atomic_files import PRIVATE, open_replacement
from capabilities.rules.file_locks import hold_file_lock
from capabilities.rules.refusal import Refusal
from capabilities.rules.version import get_release_version
from dmsweb.backup import archive, databases
from dmsweb.backup.archive import BackupFile, BackupManifest
from dmsweb.backup.contents import (
    DATASETS,
    LOGS,
    RESULTS,
    UNREADABLE,
    UPLOADS,
    VOLUMES,
    WITHOUT_DATA,
    BackupContents,
    BackupOmission,
    scan_backup_contents,
)
from dmsweb.backup.rows import (
    RunningJobsBackup,
    collect_all_bundle_files,
    collect_dataset_files,
    collect_uploaded_files,
    collect_vm_image_files,
    list_results_digests,
    list_storage_omissions,
    save_running_jobs,
)
from dmsweb.database import schema
from dmsweb.home import Home
from node.backups.services import read_site_did_column
from workers.backups.access import get_backup_work_path, use_scratch_folder


@dataclass(frozen=True, slots=True)
class BackupOptions:
    """The parts of a backup besides the site itself. The data is its results, datasets and uploads."""

    with_data: bool = True
    with_downloaded_results: bool = False
    with_logs: bool = False
    # A repository stores the volumes beside the site, and compresses by itself.
    for_repository: bool = False


@dataclass(frozen=True, slots=True)
class CollectedBackup:
    """The manifest, still without its `files`, the files by their names, and what should be there but is not."""

    manifest: BackupManifest
    files: dict[str, Path]
    problems: list[str]


def save_site_backup(
    home: Home, target: Path | None, options: BackupOptions, progress: Callable[[str], None]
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
        with (
            _use_temporary_folder(target.parent if target else home.path("run")) as folder,
            _use_home_scratch_folder() if options.with_data else nullcontext(folder) as scratch,
        ):
            own = [target] if target else []
            backup = collect_backup_files(
                home, options, progress, folder=folder, scratch=scratch, without=own
            )
            datasets = collect_dataset_files(home.root) if options.with_data else {}
            return _write(target, backup.manifest, {**backup.files, **datasets}, progress)
    except OSError as error:
        raise Refusal(
            "cannot_write",
            f"the backup cannot be written: {error.strerror or error} ({error.filename or target})",
            status=507,
            hint="free some space, or write it to another folder",
        ) from error


def collect_backup_files(
    home: Home,
    options: BackupOptions,
    progress: Callable[[str], None],
    *,
    folder: Path,
    scratch: Path,
    without: Collection[Path] = (),
) -> CollectedBackup:
    """Gather all files but the datasets. Copies go into `folder`, and links into `scratch`, which is in the home."""
    is_migrated = not schema.has_pending_migrations()
    # This takes longest, so it comes before the moment that the databases show.
    takes_snapshots = options.with_data and is_migrated
    running = save_running_jobs(scratch / "running", progress) if takes_snapshots else RunningJobsBackup()
    progress("copying the databases and the files")
    dumps = databases.dump_databases(folder, packed=not options.for_repository)
    files = {f"db/{name}": path for name, path in dumps.items()}
    left_out = [BackupOmission(what=problem, paths=[]) for problem in running.problems]
    if options.with_data:
        bundles, omissions = (
            _collect_bundles(home, options) if is_migrated else (collect_all_bundle_files(home.root), [])
        )
        # The site deletes results and uploads that are replaced meanwhile. A second name keeps their files.
        files |= link_files(running.files | bundles, scratch / archive.TOP)
        left_out += omissions
    else:
        files |= collect_vm_image_files(home.root)
        left_out.append(WITHOUT_DATA)
    adding = [rule for rule, wanted in ((LOGS, options.with_logs), (RESULTS, options.with_data)) if wanted]
    own = [path.resolve() for path in (folder, *without)]
    contents = scan_backup_contents(home.root.resolve(), adding=adding, without=own)
    files = _copy_files(contents, folder / "copies") | files
    covered = {DATASETS.what, RESULTS.what, *([VOLUMES.what] if options.for_repository else [])}
    left_out += [omission for omission in contents.left_out if omission["what"] not in covered]
    manifest: BackupManifest = {
        "format": archive.FORMAT,
        "version": get_release_version(),
        "created_at": timezone.now().isoformat(),
        "did": read_site_did_column(),
        "database": databases.get_database_vendor(),
        "migrations": schema.list_applied_migrations(),
        "logs": options.with_logs,
        "checkpoints": running.checkpoints,
        "left_out": list_storage_omissions() + left_out,
    }
    return CollectedBackup(manifest, files, running.problems)


def _collect_bundles(home: Home, options: BackupOptions) -> tuple[dict[str, Path], list[BackupOmission]]:
    """Return the files of uploads and results, and whether downloaded results are left out."""
    results = list_results_digests(with_downloaded=options.with_downloaded_results)
    files = collect_uploaded_files(home.root, results)
    if list_results_digests(with_downloaded=True) <= results:
        return files, []
    return files, [BackupOmission(what=RESULTS.what, paths=list(UPLOADS.patterns))]


def link_files(files: Mapping[str, Path], top: Path) -> dict[str, Path]:
    """Give files a second name below `top`, or copy them there, and return those. One that is gone is left out."""
    linked = {}
    for name, source in files.items():
        target = top / name
        target.parent.mkdir(parents=True, exist_ok=True)
        try:
            os.link(source, target)
        except FileNotFoundError:
            continue
        except FileExistsError:
            pass
        except OSError:
            shutil.copyfile(source, target)
        linked[name] = target
    return linked


def _write(
    target: Path | None,
    manifest: BackupManifest,
    files: Mapping[str, BackupFile],
    progress: Callable[[str], None],
) -> BackupManifest:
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


@contextmanager
def _use_home_scratch_folder() -> Iterator[Path]:
    """Yield a folder on the disk of the stores, where links to their files take no space."""
    with hold_file_lock(get_backup_work_path("file.lock")), use_scratch_folder("file") as folder:
        yield folder
