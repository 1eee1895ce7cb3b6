"""A dump replaces the site's tables in PostgreSQL, whichever release has created them.

The tests run in order, on one database.
"""

import os
import subprocess
import sys

import psycopg
import pytest

from dmsweb.backup.databases import DUMP
from tests.support.require import require
from tests.support.rotation import rotate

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


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    return tmp_path_factory.mktemp("dump")


@pytest.fixture(scope="module")
def call(postgres_url, folder):
    require("pg_dump")
    environment = os.environ | {
        "DATABASE_URL": postgres_url,
        "DJANGO_SETTINGS_MODULE": "dmsweb.settings",
        "DMS_HOME": str(folder / "home"),
    }

    def call_function(name):
        command = [sys.executable, "-c", CALL, name, folder]
        return subprocess.run(command, env=environment, capture_output=True, text=True, check=False)

    return call_function


@pytest.fixture(scope="module")
def database(postgres_url, call):
    """A database that has got a row, a table of a later release and another program's table since its dump."""
    with psycopg.connect(postgres_url, autocommit=True) as connection:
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


@pytest.mark.parametrize("length", rotate([-100_000, 0], 1, others=pytest.mark.soak))
def test_a_truncated_dump_changes_nothing(database, call, folder, length):
    whole, tables = (folder / DUMP).read_bytes(), list_tables(database)
    (folder / DUMP).write_bytes(whole[:length])
    errors = call("load").stderr
    (folder / DUMP).write_bytes(whole)

    assert "pg_restore failed" in errors
    assert (list_tables(database), count_rows(database)) == (tables, SAVED_ROWS + 1)


def test_a_killed_restore_leaves_the_rows(database, call):
    assert call("crash").returncode == 1
    assert count_rows(database) == SAVED_ROWS + 1


def test_next_restore_replaces_the_tables_of_a_later_release_and_keeps_those_of_others(database, call):
    tables = list_tables(database)
    assert call("load").stderr == ""
    assert (list_tables(database), count_rows(database)) == (tables - {"node_later"}, SAVED_ROWS)
    assert not database.execute("SELECT 1 FROM pg_namespace WHERE nspname LIKE 'dms%'").fetchall()
