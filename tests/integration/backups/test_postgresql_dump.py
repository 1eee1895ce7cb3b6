"""A dump replaces the site's tables in PostgreSQL, whichever release has created them."""

import os
import subprocess
import sys

import psycopg
import pytest

from dmsweb.backup.databases import DUMP
from tests.support.require import require
from tests.support.site import running_site

CALL = """
import os, pathlib, sys, django
django.setup()
from django.db import connection
from dmsweb.backup import databases
action, folder = sys.argv[1], pathlib.Path(sys.argv[2])
if action == "dump":
    databases.dump_databases(folder)
else:
    with databases.stage_database_dump(folder):
        if action == "crash":
            connection.cursor().execute("DELETE FROM node_saved")
            os._exit(1)
"""
SAVED_ROWS = 100_000


@pytest.fixture
def call(postgres_spare_url, tmp_path):
    require("pg_dump")
    environment = os.environ | {
        "DATABASE_URL": postgres_spare_url,
        "DJANGO_SETTINGS_MODULE": "dmsweb.settings",
        "DMS_HOME": str(tmp_path / "home"),
    }

    def call_function(name):
        command = [sys.executable, "-c", CALL, name, tmp_path]
        return subprocess.run(command, env=environment, capture_output=True, text=True, check=False)

    return call_function


@pytest.fixture
def database(postgres_spare_url, call):
    """A database that has got a row, a table of a later release and another program's table since its dump."""
    with psycopg.connect(postgres_spare_url, autocommit=True) as connection:
        connection.execute("CREATE TABLE node_saved (id int PRIMARY KEY)")
        connection.execute("INSERT INTO node_saved SELECT generate_series(1, %s)", [SAVED_ROWS])
        connection.execute("CREATE TABLE cooks (id int PRIMARY KEY)")
        assert call("dump").stderr == ""
        connection.execute("INSERT INTO node_saved VALUES (0)")
        connection.execute("CREATE TABLE node_later (saved_id int REFERENCES node_saved)")
        connection.execute("CREATE TABLE recipes (id int)")
        yield connection


def list_tables(database):
    return {
        name for (name,) in database.execute("SELECT tablename FROM pg_tables WHERE schemaname = 'public'")
    }


def count_rows(database):
    return database.execute("SELECT count(*) FROM node_saved").fetchone()[0]


def test_a_dump_replaces_the_tables_of_a_later_release_and_keeps_those_of_others(database, call):
    tables = list_tables(database)
    assert call("load").stderr == ""
    assert list_tables(database) == tables - {"node_later"}
    assert count_rows(database) == SAVED_ROWS


@pytest.mark.parametrize("length", [0, -100_000])
def test_a_truncated_dump_changes_nothing(database, call, tmp_path, length):
    dump, tables = tmp_path / DUMP, list_tables(database)
    dump.write_bytes(dump.read_bytes()[:length])
    assert "pg_restore failed" in call("load").stderr
    assert list_tables(database) == tables
    assert count_rows(database) == SAVED_ROWS + 1


def test_a_failed_statement_brings_the_dropped_tables_back(database, call):
    database.execute("ALTER TABLE recipes ADD cook_id int REFERENCES cooks")
    tables = list_tables(database)
    assert "cannot drop constraint cooks_pkey" in call("load").stderr
    assert list_tables(database) == tables
    assert count_rows(database) == SAVED_ROWS + 1


def test_a_killed_restore_leaves_the_rows_and_can_be_repeated(database, call):
    assert call("crash").returncode == 1
    assert count_rows(database) == SAVED_ROWS + 1
    assert call("load").stderr == ""
    assert count_rows(database) == SAVED_ROWS
    assert not database.execute("SELECT 1 FROM pg_namespace WHERE nspname LIKE 'dms%'").fetchall()


@pytest.mark.timeout(300)
def test_a_restore_whose_migration_fails_changes_nothing(postgres_spare_url, tmp_path):
    require("pg_dump")
    backup = str(tmp_path / "site.dmsbackup")
    with (
        running_site({"DATABASE_URL": postgres_spare_url}, start=False) as site,
        psycopg.connect(postgres_spare_url, autocommit=True) as database,
    ):
        site.cli("people", "add", "kim")
        # The backup has the table of this migration, so applying it again fails.
        database.execute("DELETE FROM django_migrations WHERE app = 'sessions'")
        database.execute(
            "INSERT INTO django_migrations (app, name, applied) VALUES ('auth', '0001_initial', now())"
        )
        site.cli("site", "backup", backup)
        site.cli("people", "add", "late")
        refusal = site.cli("site", "restore", backup, "--force", check=False).stderr
        assert 'cannot be migrated to this release: relation "django_session" already exists' in refusal
        assert "late" in {user["name"] for user in site.json("people", "list")["items"]}
