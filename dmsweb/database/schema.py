"""The database schema: migrates the databases if needed, refuses those of a later release, and names this release.

Django itself ignores applied migrations whose files are missing, so it would accept the tables of a later release.

After a migration, the home records a hash of all migration files, and the number of applied migrations in each
database. A database that was replaced, restored or emptied does not match this record, and is migrated again.
"""

import functools
import hashlib
import json
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

from django.apps import apps
from django.conf import settings
from django.core.management import call_command
from django.db import DEFAULT_DB_ALIAS, connections
from django.db.migrations.executor import MigrationExecutor
from django.db.migrations.loader import MigrationLoader
from django.db.migrations.recorder import MigrationRecorder
from django.db.utils import Error

from capabilities.rules.atomic_files import write_atomically
from capabilities.rules.product import DMS, MANAGE, ROOT
from capabilities.rules.refusal import Refusal
from capabilities.rules.version import get_release_version
from dmsweb.database.router import get_database_alias
from dmsweb.database.tables import create_tables_if_empty

RELEASE = "SELECT release FROM node_node WHERE release <> '' ORDER BY created_at LIMIT 1"


def list_applied_migrations() -> dict[str, list[str]]:
    """Return the applied migrations of each database, as app.name."""
    return {
        alias: sorted(
            f"{app}.{name}" for app, name in MigrationRecorder(connections[alias]).applied_migrations()
        )
        for alias in settings.DATABASES
    }


def list_unknown_migrations(applied: Iterable[str]) -> list[str]:
    """Return those of the applied migrations that this release neither has nor has replaced."""
    known_names = set()
    for (app, name), migration in MigrationLoader(None).disk_migrations.items():
        known_names |= {f"{app}.{name}", *(f"{label}.{old}" for label, old in migration.replaces)}
    return sorted(set(applied) - known_names)


def require_known_migrations() -> None:
    """Refuse a database with a migration that this release does not know. Write nothing."""
    newer = list_unknown_migrations(name for names in list_applied_migrations().values() for name in names)
    if not newer:
        return
    other = _describe_recorded_release()
    raise Refusal(
        "database_newer",
        f"the database was migrated by {other or 'a later release'}: "
        f"release {get_release_version()} does not know its migration {newer[0]}",
        status=503,
        hint=f"start the site with {other or 'that release'} or a later one; to go back to release "
        f"{get_release_version()}, restore a backup that this release made: {DMS} site restore FILE --force",
    )


def has_pending_migrations() -> bool:
    """Say whether a database lacks a migration of this release."""
    executors = [MigrationExecutor(connections[alias]) for alias in settings.DATABASES]
    return any(executor.migration_plan(executor.loader.graph.leaf_nodes()) for executor in executors)


def build_other_release_refusal() -> Refusal:
    """Return the refusal to migrate a database whose site runs, and would break with the change."""
    return Refusal(
        "other_release_runs",
        f"the site runs {_describe_recorded_release() or 'an earlier release'}, "
        f"and this command of release {get_release_version()} "
        "would migrate its database; nothing was changed",
        status=409,
        hint=f"upgrade the site first: {DMS} site down, then {DMS} up --detach or {MANAGE} migrate (a service: "
        f"sudo {DMS} site upgrade); or use the command of the release that runs",
    )


def build_database_down_refusal(
    error: Error | str, hint: str = "start the database, or correct DATABASE_URL"
) -> Refusal:
    """Return the refusal for a database that accepts no connection."""
    return Refusal(
        "database_unreachable",
        f"the site's database cannot be reached: {' '.join(str(error).split())}",
        status=503,
        hint=hint,
    )


def _describe_recorded_release() -> str:
    """Return the release that the host node wrote at its last start; empty if that cannot be read."""
    with suppress(Error), connections[DEFAULT_DB_ALIAS].cursor() as cursor:
        cursor.execute(RELEASE)
        row = cursor.fetchone()
        if row:
            recorded = str(row[0])
            number = recorded.partition("+")[0]
            # If both releases have the same number, add the hash of their migrations, which differs.
            return f"release {recorded if number == get_release_version() else number}"
    return ""


# The key of PostgreSQL's advisory lock: any constant that nothing else in the database uses.
ADVISORY_LOCK = 0x646D73

RECORD = ("db", "migrated.json")


def hash_migration_files() -> str:
    """Return a hash over the names and contents of every installed app's migrations."""
    digest = hashlib.sha256()
    for config in apps.get_app_configs():
        for path in sorted((Path(config.path) / "migrations").glob("*.py")):
            digest.update(f"{config.label}/{path.name}\0".encode())
            digest.update(path.read_bytes())
    return digest.hexdigest()


def count_applied_migrations() -> dict[str, int]:
    """Return the number of applied migrations of each database; -1 if it cannot be read."""
    counts = {}
    for alias in settings.DATABASES:
        try:
            with connections[alias].cursor() as cursor:
                cursor.execute("SELECT COUNT(*) FROM django_migrations")
                counts[alias] = int(cursor.fetchone()[0])
        except Error:
            counts[alias] = -1
    return counts


def is_schema_current() -> bool:
    """Say whether the databases have all migrations of this release, according to the record."""
    try:
        record: Any = json.loads(settings.DMS_HOME.path(*RECORD).read_text())
    except OSError, ValueError:
        return False
    return bool(record == {"fingerprint": hash_migration_files(), "applied": count_applied_migrations()})


def migrate_if_needed(progress: Callable[[str], None], verbosity: int = 0) -> bool:
    """Migrate every database to this release; return whether that was necessary.

    Raises Refusal if a later release has migrated one of them, and then writes nothing.
    """
    if is_schema_current():
        return False
    progress("preparing the database")
    with _lock_migrations():
        require_known_migrations()
        for alias in settings.DATABASES:
            _migrate(alias, verbosity if alias == DEFAULT_DB_ALIAS else 0)
    record = {"fingerprint": hash_migration_files(), "applied": count_applied_migrations()}
    write_atomically(settings.DMS_HOME.path(*RECORD), json.dumps(record))
    return True


def _migrate(alias: str, verbosity: int) -> None:
    """Make the tables of an empty database, or migrate one that has tables.

    For a second database with few tables, run only the migrations of their apps.

    The other migrations are only marked as applied there: to run them takes as long as in the first database, although
    they create no tables.
    """
    if create_tables_if_empty(alias):
        return
    migrate = functools.partial(
        call_command, "migrate", database=alias, verbosity=verbosity, interactive=False
    )
    if alias != DEFAULT_DB_ALIAS:
        for label in {
            model._meta.app_label for model in apps.get_models() if get_database_alias(model) == alias
        }:
            migrate(label)
    migrate(fake=alias != DEFAULT_DB_ALIAS)


@contextmanager
def _lock_migrations() -> Iterator[None]:
    """Prevent nodes that share a PostgreSQL database from migrating at once. Within a home, a file lock does that."""
    connection = connections["default"]
    if connection.vendor != "postgresql":
        yield
        return
    with connection.cursor() as cursor:
        cursor.execute("SELECT pg_advisory_lock(%s)", [ADVISORY_LOCK])
    try:
        yield
    finally:
        with connection.cursor() as cursor:
            cursor.execute("SELECT pg_advisory_unlock(%s)", [ADVISORY_LOCK])


DIGITS = 12


def compute_release_id() -> str:
    """Return the release with the hash of its migrations, such as `0.2.0+5f0c3a9d2b41`, which all nodes must share.

    Where a service runs it, the hash of its code follows after a dash. Django must be set up.
    """
    marker = ROOT / "build"  # in a checkout, Python's tools may make a folder of this name
    build = f"-{marker.read_text()}" if marker.is_file() else ""
    return f"{get_release_version()}+{hash_migration_files()[:DIGITS]}{build}"
