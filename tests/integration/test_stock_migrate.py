"""`manage.py migrate` and `createsuperuser` leave a complete site, and refuse what would harm one."""

import json
import shutil
import sqlite3
from contextlib import closing

import psycopg
import pytest

from dmsweb.database import schema
from dmsweb.database.record import build_client_name_option
from dmsweb.home import Home
from dmsweb.launch.processes import members
from tests.support.migrated_databases import copy_into_home
from tests.support.plain_django_site import DjangoCommands

RIGHTS = """
from capabilities.services import is_root
from dmsweb.accounts.roles import get_role_name
(one,) = User.objects.all()
print(one, is_root(one.identity), get_role_name(one.identity), bool(one.identity.sealed_key),
          one.auth_token_set.count())
"""
JOIN = """
from capabilities.key import custody
from dmsweb.setup.steps import create_node_row
create_node_row(custody.node_key(), "two")
"""
LAST = "SELECT COUNT(*) FROM django_migrations WHERE app = 'accounts' AND name LIKE '0008%'"


@pytest.fixture
def stock(tmp_path):
    return DjangoCommands(tmp_path / "home")


def test_migrate_and_createsuperuser_make_a_site_with_an_administrator(stock):
    assert "manage.py migrate" in stock.superuser(code=1)
    assert "manage.py createsuperuser" in stock.manage("migrate")
    for name in ("db/dms.sqlite3", "db/nonces.sqlite3", "key/dms.json"):
        assert (stock.home / name).exists()
    assert stock.superuser("admin") == "Superuser created successfully.\n"
    assert stock.manage("shell", "-v", "0", "-c", RIGHTS).split() == ["admin", "True", "admin", "True", "1"]
    assert (stock.home / "secrets" / "cli-token").exists()


def test_the_flags_of_migrate_and_the_other_commands_keep_their_meaning(stock):
    assert "accounts.0001_initial" in stock.manage("migrate", "--plan")
    stock.manage("migrate", "--check", code=1)
    assert not (stock.home / "key" / "dms.json").exists()
    assert stock.manage("migrate", "--noinput", "-v", "0") == ""
    stock.manage("migrate", "--check")
    assert "[ ]" not in stock.manage("showmigrations")
    assert "node.node" in {row["model"] for row in json.loads(stock.manage("dumpdata"))}
    stock.settings["DMS_PASSPHRASE"] = "another one"
    assert "the passphrase is wrong" in stock.manage("migrate", code=1)


def test_an_upgrade_copies_the_databases_and_waits_for_the_end_of_an_older_site(stock):
    copy_into_home(stock.home)
    assert "Unapplying accounts.0008" in stock.manage("migrate", "accounts", "0007")
    older = members.register_process(Home(stock.home), "worker", "other migrations")
    assert "would migrate its database" in stock.manage("migrate", code=1)
    older.unlink()
    members.register_process(Home(stock.home), "web", schema.hash_migration_files())
    assert "Applying accounts.0008" in stock.manage("migrate")
    for folder, applied in (("before-change", 0), ("db", 1)):
        with closing(sqlite3.connect(stock.home / folder / "dms.sqlite3")) as database:
            assert database.execute(LAST).fetchone() == (applied,)
    with closing(sqlite3.connect(stock.home / "db" / "dms.sqlite3")) as database, database:
        database.execute("INSERT INTO django_migrations (app, name, applied) VALUES ('node', '9999_x', 0)")
    assert "does not know its migration node.9999_x" in stock.manage("migrate", code=1)


def test_migrate_refuses_a_different_home_and_accepts_a_moved_one(stock, tmp_path, postgres_spare_url):
    stock.settings["DATABASE_URL"] = postgres_spare_url
    stock.manage("migrate")
    empty, foreign, copy = (
        DjangoCommands(tmp_path / name, stock.settings) for name in ("empty", "foreign", "copy")
    )
    assert "share one home" in empty.manage("migrate", code=1)
    copy_into_home(foreign.home)
    DjangoCommands(foreign.home).manage("migrate")
    assert "has another key" in foreign.manage("migrate", code=1)
    foreign.manage("shell", "-c", JOIN)
    assert "the home of the worker node two, which has not joined" in foreign.manage("migrate", code=1)
    shutil.copytree(stock.home, copy.home)
    with psycopg.connect(postgres_spare_url, **build_client_name_option(Home(stock.home))):
        assert "is a copy of it" in copy.manage("migrate", code=1)
    copy.manage("migrate")
    stock.settings["DATABASE_URL"] = f"{postgres_spare_url}_missing"
    assert "cannot be reached" in stock.manage("migrate", code=1)
