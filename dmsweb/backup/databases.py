"""Copies each database in a consistent state while other processes write to it, and loads such a copy."""

from __future__ import annotations

import errno
import os
import shutil
import sqlite3
import subprocess
from pathlib import Path
from tempfile import NamedTemporaryFile

from django.apps import apps
from django.conf import settings
from django.db import connections

from capabilities.rules.refusal import Refusal
from capabilities.rules.version import get_release_version
from dmsweb.backup.archive import BackupManifest
from dmsweb.database.schema import list_unknown_migrations

DUMP = "postgresql.dump"
OFFERED = "dms_release"
TOOLS_HINT = "install the client of your server's version (Debian: apt-get install postgresql-client)"


def get_database_vendor() -> str:
    """Return the kind of database: sqlite or postgresql."""
    return str(connections["default"].vendor)


def dump_databases(folder: Path, *, packed: bool = True) -> dict[str, Path]:
    """Write a copy of every database into `folder`; return the files by their names in db/.

    Each copy shows the database at a single point in time, and writers do not wait for it. SQLite is copied through the
    site's own connection (in WAL mode), and PostgreSQL with `pg_dump`. restic finds nothing that it has in a dump
    that is `packed`.
    """
    if get_database_vendor() == "postgresql":
        # The release that a service offers its other machines is large, and can be offered again.
        options = ["--format=custom", f"--exclude-table={OFFERED}", *([] if packed else ["--compress=0"])]
        _run_tool_on_database("pg_dump", *options, f"--file={folder / DUMP}")
        return {DUMP: folder / DUMP}
    files = {}
    for alias in settings.DATABASES:
        connection = connections[alias]
        connection.ensure_connection()
        name = Path(str(connection.settings_dict["NAME"])).name
        copy = sqlite3.connect(folder / name)
        try:
            connection.connection.backup(copy)
            copy.execute("PRAGMA journal_mode=DELETE")
            (integrity,) = copy.execute("PRAGMA integrity_check(1)").fetchone()
        except sqlite3.OperationalError as error:
            raise OSError(errno.ENOSPC, f"the database cannot be copied: {error}", str(folder)) from None
        finally:
            copy.close()
        if integrity != "ok":
            raise Refusal(
                "database_damaged",
                f"the database {name} is damaged: {integrity}",
                status=500,
                hint="restore an earlier backup, because the content of this database may be wrong",
            )
        files[name] = folder / name
    return files


def require_compatible_backup(manifest: BackupManifest) -> None:
    """Refuse a backup that this release cannot use: of another kind of database, or of a later release."""
    if manifest.get("database") != get_database_vendor():
        raise Refusal(
            "wrong_database",
            f"the backup is from a site with {manifest.get('database')}, and this site uses {get_database_vendor()}",
            hint="set DATABASE_URL to a PostgreSQL database"
            if manifest.get("database") == "postgresql"
            else "unset DATABASE_URL",
        )
    newer = list_unknown_migrations(
        str(name) for names in manifest.get("migrations", {}).values() for name in names
    )
    if newer:
        other = manifest.get("version") or "unknown"
        raise Refusal(
            "backup_newer",
            f"the backup is from the later release {other}: "
            f"release {get_release_version()} does not know its migration "
            f"{newer[0]}",
            hint=f"restore it with release {other} or later",
        )


def is_database_in_use() -> bool:
    """Say whether the configured PostgreSQL database already holds a site."""
    return get_database_vendor() == "postgresql" and bool(connections["default"].introspection.table_names())


def load_database_dump(folder: Path) -> None:
    """Load the dump in `folder` into the PostgreSQL database, all or nothing. SQLite needs no such step."""
    if get_database_vendor() != "postgresql":
        return
    options = ("--clean", "--if-exists", "--no-owner", "--no-privileges")
    tables = _list_site_tables()
    if not tables:
        # This needs no disk space for a script, which an upgrade's rollback may not have.
        _run_tool_on_database("pg_restore", *options, "--single-transaction", folder / DUMP)
        return
    # pg_restore drops only what the dump has, and fails if a table of a later release refers to that.
    # psql can drop all the site's tables and run pg_restore's script in one transaction.
    quoted_tables = ", ".join(map(connections["default"].ops.quote_name, tables))
    with NamedTemporaryFile(dir=folder, suffix=".sql") as script:
        _run_postgres_tool("pg_restore", *options, f"--file={script.name}", folder / DUMP)
        _run_tool_on_database(
            "psql",
            "--no-psqlrc",
            "--single-transaction",
            "--set=ON_ERROR_STOP=on",
            "--set=VERBOSITY=terse",
            f"--command=DROP TABLE {quoted_tables} CASCADE",
            f"--file={script.name}",
        )


def _list_site_tables() -> list[str]:
    """Return the tables of Django and of the installed apps, also those whose models this release does not know."""
    prefixes = ("django_", *(f"{app.label}_" for app in apps.get_app_configs() if app.models))
    return [
        table for table in connections["default"].introspection.table_names() if table.startswith(prefixes)
    ]


def _run_tool_on_database(name: str, *arguments: str | Path) -> None:
    """Run a program of PostgreSQL on the site's database, with all options of DATABASE_URL."""
    from psycopg.conninfo import make_conninfo  # noqa: PLC0415 - a site with SQLite never loads the driver

    database = connections["default"].settings_dict
    # As in Django, a part of the URL counts before an option of the same name.
    parts = {name.lower(): database[name] for name in ("HOST", "PORT", "USER", "PASSWORD") if database[name]}
    options = {"dbname": database["NAME"], **database["OPTIONS"], **parts}
    # Every user of the machine can read command lines, so no password stands there.
    hidden = {"PGPASSWORD": options.pop("password")} if "password" in options else {}
    with NamedTemporaryFile("w") as services:
        # libpq has no variable for the passphrase of a client's key. It reads one from a service file.
        if (passphrase := options.pop("sslpassword", None)) and "service" not in options:
            print(f"[dms]\nsslpassword={passphrase}", file=services, flush=True)
            hidden |= {"PGSERVICEFILE": services.name, "PGSERVICE": "dms"}
        _run_postgres_tool(
            name, "--no-password", f"--dbname={make_conninfo(**options)}", *arguments, **hidden
        )


def _run_postgres_tool(name: str, /, *arguments: str | Path, **variables: str) -> None:
    path = shutil.which(name)
    if path is None:
        raise Refusal("tool_missing", f"{name} is not installed", hint=TOOLS_HINT)
    process = subprocess.run(
        [path, *arguments],
        env=os.environ | variables,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        check=False,
    )
    if process.returncode:
        last = (process.stderr.strip().splitlines() or ["no message"])[-1]
        raise Refusal("tool_failed", f"{name} failed: {last}", status=500, hint=TOOLS_HINT)
