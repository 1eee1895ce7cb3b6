"""Restores a backup into a home. It is prepared in a temporary folder and moved into place when it is complete.

The backup does not know which messages the site accepted afterwards, so they could be accepted again. To prevent that,
the site refuses every message that expires before the time at which the last of them has expired
(`node.actors.nonces.set_expiry_floor`).
"""

import os
import shutil
import tempfile
import time
from collections.abc import Callable, Mapping
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

lazy import django
lazy from django.db import DatabaseError, connections

from capabilities.config.numbers import NUMBERS
from capabilities.key.rules import wallet_accounts
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from capabilities.rules.times import NS
from dmsweb.backup.archive import BackupManifest
from dmsweb.backup.contents import LOGS
from dmsweb.backup.sources import BackupSource
from dmsweb.home import Home
from dmsweb.launch import control
lazy from dmsweb.backup import access, databases, rows
lazy from dmsweb.database.schema import migrate_if_needed
lazy from node.actors import nonces
lazy from node.hosts.services import forget_all_hosts

# These belong to the rows of one site, and make way even if the backup has nothing in their place.
SITE_PATHS = ("secrets", "key", "cap", "db", "work/deployments", wallet_accounts.ALIASES_FILE)


def restore_site_backup(
    home: Home, source: BackupSource, *, force: bool, progress: Callable[[str], None]
) -> dict[str, Any]:
    """Restore `source` into an empty home. With `force`, first set an existing site aside.

    Returns the manifest with more members: `set_aside` is the folder of the previous site, or empty, `access` an
    `AccessReport`, and `messages_from` the time from which all messages of peers are accepted again. Raises Refusal,
    and then nothing has changed, except that volumes which were restored stay for the next try.

    Django must not be set up before, because its settings must name the folder in which the site is prepared.
    """
    if control.read_site_status(home)["running"]:
        raise Refusal(
            "site_runs",
            f"the site in {home.root} is running",
            status=409,
            hint=f"stop it first: {DMS} site down",
        )
    used = _list_site_files(home)
    if used and not force:
        raise Refusal(
            "home_in_use",
            f"{home.root} already holds a site: {used[0]}",
            status=409,
            hint="choose an empty DMS_HOME, or use --force, which moves the existing site to a folder in it",
        )
    home.root.mkdir(parents=True, exist_ok=True)
    staged = Path(tempfile.mkdtemp(prefix=".restore-", dir=home.root))
    try:
        progress("reading the backup")
        manifest = source.unpack(staged)
        until_ns, access, originals = _prepare(source, staged, home, manifest, force=force, progress=progress)
        parts = sorted({*SITE_PATHS, *(name.partition("/")[0] for name in manifest["files"])} - {"work"})
        aside = _set_aside(home, parts)
        for part in parts:
            _move(staged / part, home.path(part))
        # The rest of work/ joins the volumes and workloads that the home may still have.
        for name in (*originals, *manifest["files"]):
            if not home.path(name).exists():
                _move(staged / name, home.path(name))
    except OSError as error:
        raise Refusal(
            "cannot_write",
            f"the backup cannot be restored: {error.strerror or error} ({error.filename or home.root})",
            status=507,
            hint="free some space, or choose another DMS_HOME",
        ) from error
    finally:
        shutil.rmtree(staged, ignore_errors=True)
    home.create()
    return {
        **manifest,
        "set_aside": str(aside or ""),
        "access": access,
        "messages_from": datetime.fromtimestamp(until_ns / NS, UTC).isoformat(timespec="seconds"),
    }


def _list_site_files(home: Home) -> list[Path]:
    """Return the databases, keys and secrets in the home, which show that it holds a site."""
    folders = [
        home.path("db").glob("*.sqlite3"),
        home.path("key").glob("*.json"),
        home.path("secrets").glob("*"),
    ]
    return sorted(path for paths in folders for path in paths)


def _prepare(
    source: BackupSource,
    staged: Path,
    home: Home,
    manifest: BackupManifest,
    *,
    force: bool,
    progress: Callable[[str], None],
) -> tuple[int, Mapping[str, object], list[str]]:
    """Migrate the site in the folder `staged` to this release, and mark what it lacks.

    Return until when messages must be refused, the report on access, and the paths of the datasets.
    """
    os.environ["DMS_HOME"] = str(staged)
    os.environ.setdefault("DJANGO_SETTINGS_MODULE", "dmsweb.settings")
    django.setup()
    databases.require_compatible_backup(manifest)
    if databases.is_database_in_use() and not force:
        raise Refusal(
            "home_in_use",
            "the database that DATABASE_URL names is not empty",
            status=409,
            hint="name an empty one, or use --force, which replaces its tables",
        )
    replaced = access.read_replaced_access(
        home, datetime.fromisoformat(manifest["created_at"]), datetime.now(UTC)
    )
    progress("loading the databases")
    with databases.stage_database_dump(staged / "db"):
        try:
            migrate_if_needed(progress)
        except DatabaseError as error:
            raise Refusal(
                "migration_failed",
                f"the backup cannot be migrated to this release: {' '.join(str(error).split())}",
                status=500,
                hint="the site is unchanged; try another backup, or the release that made this one",
            ) from error
        logs = manifest.get("logs", any(LOGS.match(name) for name in manifest["files"]))
        originals = rows.unpack_datasets(staged)
        rows.adopt_saved_checkpoints(manifest.get("checkpoints", ()))
        manifest["left_out"][:0] = rows.mark_rows_without_files((staged, home.root), logs=bool(logs))
        access_report = access.end_removed_access(replaced)
        forget_all_hosts()
        source.complete(home, manifest, progress)
        until_ns = time.time_ns() + int(NUMBERS.envelope_max_ahead_s * NS)
        nonces.set_expiry_floor(until_ns)
    connections.close_all()
    return until_ns, access_report, originals


def _set_aside(home: Home, parts: list[str]) -> Path | None:
    """Move what the home has of these parts into a new folder, and return that folder; None if it has nothing."""
    existing = [part for part in parts if (path := home.path(part)).exists() and not _is_empty(path)]
    if not existing:
        return None
    folder = home.path(f"before-restore-{datetime.now(UTC):%Y%m%d-%H%M%S}")
    folder.mkdir(mode=0o700)
    for part in existing:
        _move(home.path(part), folder / part)
    return folder


def _is_empty(path: Path) -> bool:
    return path.is_dir() and not any(path.iterdir())


def _move(source: Path, target: Path) -> None:
    """Move a file or folder to `target`, and replace an empty folder there."""
    if not source.exists():
        return
    for folder in reversed(target.parents):
        if not folder.exists():
            folder.mkdir(mode=0o700)
    if _is_empty(target):
        target.rmdir()
    source.replace(target)
