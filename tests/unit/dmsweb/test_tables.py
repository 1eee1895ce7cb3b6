"""An empty database gets its tables from the models. They are the tables that the migrations lead to."""

import json
import os
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from dmsweb.database import schema
from dmsweb.home import Home
from tests.support.services import create_postgres_database, run_postgres

pytestmark = [pytest.mark.ci, pytest.mark.postgresql]

ROOT = Path(__file__).resolve().parents[3]
DESCRIBE = """
import json, multiprocessing, re, sys
import django
from capabilities.config.garbage_collection import pause_gc_while_loading
with pause_gc_while_loading():
    django.setup()
from django.core.management import call_command
from django.db import connections
from dmsweb.database.schema import migrate_if_needed, list_applied_migrations

if sys.argv[1] == "each migration":
    # Each database takes most of a minute, even one with a single table.
    fork = multiprocessing.get_context("fork").Process
    runs = [fork(target=call_command, args=["migrate", "-v0", "--database", alias]) for alias in connections]
    connections.close_all()
    for run in runs:
        run.start()
    for run in runs:
        run.join()
    assert not any(run.exitcode for run in runs)
else:
    migrate_if_needed(lambda text: None)


def lasting(key):
    # On PostgreSQL a renamed table keeps the names that were made from its former one. Long ones are cut short.
    if key.startswith(("deployments_share_", "deployments_part_", "deployments_resultsc", "deployments_resultsv")):
        return ""
    # SQLite numbers those without a name in any order.
    return re.sub(r"\\d+", "", key) if key.startswith(("fk_", "__unnamed")) else key


def table(cursor, name, look):
    columns = {
        # Django's own tables have 32 or 64 bits for a number, by the way they were made.
        c.name: [str(c.type_code).replace("23", "20"), c.null_ok, c.default]
        for c in look.get_table_description(cursor, name)
    }
    constraints = [
        [lasting(key), *map(kept.get, KEPT)] for key, kept in look.get_constraints(cursor, name).items()
    ]
    return {"columns": columns, "constraints": sorted(constraints, key=json.dumps)}


KEPT = ("columns", "primary_key", "unique", "foreign_key", "check")
tables = {}
for alias in connections:
    look = connections[alias].introspection
    with connections[alias].cursor() as cursor:
        tables[alias] = {name: table(cursor, name, look) for name in look.table_names(cursor)}
# knox makes this table although the site has another model in its place.
tables["default"].pop("knox_authtoken", None)
print(json.dumps({"tables": tables, "applied": list_applied_migrations()}))
"""


def described(home: Path, way: str, database_url: str) -> dict[str, dict[str, object]]:
    """Make the tables of an empty home in one of two ways, and return what the database says of them."""
    Home(home).create()
    environment = {**os.environ, "DMS_HOME": str(home), "DJANGO_SETTINGS_MODULE": "dmsweb.settings"}
    if database_url:
        environment["DATABASE_URL"] = database_url
    done = subprocess.run(
        [sys.executable, "-c", DESCRIBE, way], cwd=ROOT, env=environment, capture_output=True, text=True
    )
    assert done.returncode == 0, done.stderr
    found: dict[str, dict[str, object]] = json.loads(done.stdout)
    return found


def describe_both_ways(folder, database_urls):
    ways = ("each migration", "at once")
    with ThreadPoolExecutor() as pool:
        return list(pool.map(described, (folder / way for way in ways), ways, database_urls))


@pytest.mark.release
@pytest.mark.parametrize("database", ["postgresql", pytest.param("sqlite", marks=pytest.mark.soak)])
def test_tables_created_from_models_match_those_of_the_migrations(database: str, tmp_path: Path) -> None:
    if database == "sqlite":
        found = describe_both_ways(tmp_path, ("", ""))
    else:
        with run_postgres() as url:
            found = describe_both_ways(tmp_path, (url, create_postgres_database(url, "quick")))
    assert found[0] == found[1]
    assert len(found[0]["tables"]["default"]) > 50


def test_an_interrupted_start_leaves_an_empty_database(tmp_path: Path) -> None:
    Home(tmp_path).create()
    script = """
import django, os
django.setup()
from django.db import connection, migrations
from django.db.migrations.loader import MigrationLoader
from dmsweb.database.tables import create_tables_if_empty
MigrationLoader.__init__ = lambda *_: (_ for _ in ()).throw(KeyboardInterrupt)  # after the last table
try:
    create_tables_if_empty("default")
except KeyboardInterrupt:
    print(connection.introspection.table_names())
"""
    environment = {**os.environ, "DMS_HOME": str(tmp_path), "DJANGO_SETTINGS_MODULE": "dmsweb.settings"}
    done = subprocess.run(
        [sys.executable, "-c", script], cwd=ROOT, env=environment, capture_output=True, text=True
    )
    assert done.stdout.strip() == "[]", done.stderr


def test_folder_named_build_does_not_change_the_release_id(tmp_path: Path, monkeypatch) -> None:
    plain = schema.compute_release_id()
    monkeypatch.setattr(schema, "ROOT", tmp_path)
    (tmp_path / "build").mkdir()
    assert schema.compute_release_id() == plain
