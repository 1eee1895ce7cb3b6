"""Copies each database in a consistent state while other processes write to it, and loads such a copy."""

import errno
import os
import shutil
import sqlite3
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from tempfile import NamedTemporaryFile

from django.apps import apps
from django.conf import settings
from django.db import Error, connections, transaction
from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.backends.signals import connection_created
lazy from psycopg.conninfo import make_conninfo

from capabilities.rules.refusal import Refusal
from capabilities.rules.version import get_release_version
from dmsweb.backup.archive import BackupManifest
from dmsweb.database.schema import list_unknown_migrations

DUMP = "postgresql.dump"
OFFERED = "dms_release"
# The schema in which a restore prepares its tables, while the site's own stay in place.
STAGING_SCHEMA = "dms_restore"
# The schema that holds the site's own tables while a dump is loaded. It exists only within that transaction.
PARKING_SCHEMA = "dms_restore_parking"
LOAD_OPTIONS = ("--clean", "--if-exists", "--no-owner", "--no-privileges")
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
        exclusions = [f"--exclude-table={OFFERED}", f"--exclude-schema={STAGING_SCHEMA}"]
        options = ["--format=custom", *exclusions, *([] if packed else ["--compress=0"])]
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
    """Load the dump in `folder` into a PostgreSQL database that has none of the site's tables, all or nothing."""
    # This needs no disk space for a script, which an upgrade's rollback may not have.
    _run_tool_on_database("pg_restore", *LOAD_OPTIONS, "--single-transaction", folder / DUMP)


@contextmanager
def stage_database_dump(folder: Path) -> Iterator[None]:
    """Let the block work on the tables of the dump in `folder`. They become the site's tables only if it succeeds.

    SQLite needs no such step, because its files are prepared in a temporary home.
    """
    if get_database_vendor() != "postgresql":
        yield
    elif _list_site_tables():
        with _stage_beside_site_tables(folder):
            yield
    else:
        load_database_dump(folder)
        try:
            yield
        except BaseException:
            with suppress(Error):  # the first error says more
                _execute_atomically(_build_drop_statements(_list_site_tables()))
            raise


@contextmanager
def _stage_beside_site_tables(folder: Path) -> Iterator[None]:
    """Prepare the dump's tables in a schema of their own, so that even a killed restore leaves the site's rows."""
    with connections["default"].cursor() as cursor:
        cursor.execute(
            "SELECT quote_ident(current_schema()), has_database_privilege(current_database(), 'CREATE')"
        )
        site_schema, may_create_schemas = cursor.fetchone()
    if not may_create_schemas:
        raise Refusal(
            "cannot_write",
            "the user in DATABASE_URL may not create the schema in which the backup is prepared",
            status=403,
            hint="name an empty database, or allow it: GRANT CREATE ON DATABASE name TO user",
        )
    try:
        _load_into_staging_schema(folder, site_schema)
        with _use_staging_schema():
            yield
        _execute_atomically(
            [
                *_build_drop_statements(_list_site_tables()),
                _build_move_statement(STAGING_SCHEMA, site_schema),
            ]
        )
    finally:
        with suppress(Error):  # the next restore drops it
            _execute_atomically([f"DROP SCHEMA IF EXISTS {STAGING_SCHEMA} CASCADE"])


def _load_into_staging_schema(folder: Path, site_schema: str) -> None:
    # A dump names the schema of its tables. So within one transaction, the site's tables make way and come back.
    before = [
        f"DROP SCHEMA IF EXISTS {STAGING_SCHEMA} CASCADE",
        f"CREATE SCHEMA {STAGING_SCHEMA}",
        f"CREATE SCHEMA {PARKING_SCHEMA}",
        _build_move_statement(site_schema, PARKING_SCHEMA),
    ]
    after = [
        _build_move_statement(site_schema, STAGING_SCHEMA),
        _build_move_statement(PARKING_SCHEMA, site_schema),
        f"DROP SCHEMA {PARKING_SCHEMA}",
    ]
    with NamedTemporaryFile(dir=folder, suffix=".sql") as script:
        _run_postgres_tool("pg_restore", *LOAD_OPTIONS, f"--file={script.name}", folder / DUMP)
        _run_tool_on_database(
            "psql",
            "--no-psqlrc",
            "--single-transaction",
            "--set=ON_ERROR_STOP=on",
            "--set=VERBOSITY=terse",
            *(f"--command={statement}" for statement in before),
            f"--file={script.name}",
            *(f"--command={statement}" for statement in after),
        )


@contextmanager
def _use_staging_schema() -> Iterator[None]:
    """Let every connection of this process see only the staged tables."""

    def set_search_path(connection: BaseDatabaseWrapper, **_: object) -> None:
        with connection.cursor() as cursor:
            cursor.execute(f"SET search_path TO {STAGING_SCHEMA}")

    connections.close_all()
    connection_created.connect(set_search_path)
    try:
        yield
    finally:
        connection_created.disconnect(set_search_path)
        connections.close_all()


def _list_table_prefixes() -> tuple[str, ...]:
    return ("django_", *(f"{app.label}_" for app in apps.get_app_configs() if app.models))


def _list_site_tables() -> list[str]:
    """Return the tables of Django and of the installed apps, also those whose models this release does not know."""
    prefixes = _list_table_prefixes()
    return [
        table for table in connections["default"].introspection.table_names() if table.startswith(prefixes)
    ]


def _build_drop_statements(tables: Sequence[str]) -> list[str]:
    return [f"DROP TABLE {connections['default'].ops.quote_name(table)} CASCADE" for table in tables]


def _build_move_statement(source: str, target: str) -> str:
    """Return SQL that moves the site's tables, with their indexes and sequences, between two quoted schemas."""
    return f"""
        DO $$ DECLARE site_table regclass; BEGIN
            FOR site_table IN
                SELECT oid FROM pg_class WHERE relkind = 'r' AND relnamespace = '{source}'::regnamespace
                AND relname ~ '^({"|".join(_list_table_prefixes())})'
            LOOP
                EXECUTE 'ALTER TABLE ' || site_table || ' SET SCHEMA {target}';
            END LOOP;
        END $$
    """  # noqa: S608 - the names of schemas and apps


@transaction.atomic
def _execute_atomically(statements: Sequence[str]) -> None:
    with connections["default"].cursor() as cursor:
        for statement in statements:
            cursor.execute(statement)


def _run_tool_on_database(name: str, *arguments: str | Path) -> None:
    """Run a program of PostgreSQL on the site's database, with all options of DATABASE_URL."""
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
