"""A dump replaces the site's tables in PostgreSQL, whichever release has created them."""

import os
import subprocess
import sys

import psycopg
import pytest

from dmsweb.backup.databases import DUMP
from tests.support.require import require

CALL = """
import pathlib, sys, django
django.setup()
from dmsweb.backup import databases
getattr(databases, sys.argv[1])(pathlib.Path(sys.argv[2]))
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
        assert call("dump_databases").stderr == ""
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
    assert call("load_database_dump").stderr == ""
    assert list_tables(database) == tables - {"node_later"}
    assert count_rows(database) == SAVED_ROWS


@pytest.mark.parametrize("length", [0, -100_000])
def test_a_truncated_dump_changes_nothing(database, call, tmp_path, length):
    dump, tables = tmp_path / DUMP, list_tables(database)
    dump.write_bytes(dump.read_bytes()[:length])
    assert "pg_restore failed" in call("load_database_dump").stderr
    assert list_tables(database) == tables
    assert count_rows(database) == SAVED_ROWS + 1


def test_a_failed_statement_brings_the_dropped_tables_back(database, call):
    database.execute("ALTER TABLE recipes ADD cook_id int REFERENCES cooks")
    tables = list_tables(database)
    assert "cannot drop constraint cooks_pkey" in call("load_database_dump").stderr
    assert list_tables(database) == tables
    assert count_rows(database) == SAVED_ROWS + 1
