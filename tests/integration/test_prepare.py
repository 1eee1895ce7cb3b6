"""Preparing a home: everything made once, by however many at once, and opened again by the next start."""

import json
import os
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from capabilities.rules.version import get_release_version
from dmsweb.home import Home
from dmsweb.launch.processes.table import take_lock, write_json
from tests.support.migrated_databases import copy_into_home

SCRIPT = """
import json, sys
from dmsweb.setup.prepare import prepare
made = prepare(lambda text: print(text, file=sys.stderr))
from dmsweb.accounts.models import User
from node.models import Node
print(json.dumps({"did": made.did, "password": made.admin_password, "first": made.first_start,
                  "keys": made.keys, "users": User.objects.count(), "nodes": Node.objects.count()}))
"""


def begin(home: Path, **more: str) -> subprocess.Popen[str]:
    environment = {**os.environ, "DMS_HOME": str(home), "DMS_LOG_LEVEL": "WARNING", **more}
    return subprocess.Popen(
        [sys.executable, "-c", SCRIPT],
        env=environment,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    )


def end(process: subprocess.Popen[str]) -> dict[str, Any]:
    out, err = process.communicate(timeout=120)
    assert process.returncode == 0, err
    document: dict[str, Any] = json.loads(out)
    return document


def test_concurrent_prepares_create_one_site_that_a_later_start_finds(tmp_path):
    both = [end(process) for process in [begin(tmp_path), begin(tmp_path)]]
    assert sorted(made["first"] for made in both) == [False, True]
    assert len([made for made in both if made["password"]]) == 1
    again = end(begin(tmp_path))
    assert (again["first"], again["password"], again["users"], again["nodes"]) == (False, None, 1, 1)
    assert {made["did"] for made in [*both, again]} == {again["did"]}
    assert again["keys"] == both[0]["keys"]
    for name in ("key/dms.json", "secrets/passphrase", "secrets/cli-token", "secrets/django", "secrets/site"):
        assert (tmp_path / name).stat().st_mode & 0o777 == 0o600, name


def test_missing_home_files_are_recreated_but_a_missing_site_key_is_an_error(tmp_path):
    copy_into_home(tmp_path)
    first = end(begin(tmp_path))
    for gone in ("db/nonces.sqlite3", "db/migrated.json"):
        for path in tmp_path.glob(f"{gone}*"):
            path.unlink()
        assert end(begin(tmp_path))["did"] == first["did"], gone
    (tmp_path / "key" / "dms.json").unlink()
    process = begin(tmp_path)
    _, err = process.communicate(timeout=120)
    assert process.returncode == 1
    assert "but its key is not at" in err


ROWS = """
import django; django.setup()
import hashlib
from django.apps import apps
rows = [list(model._base_manager.order_by("pk").values_list()) for model in apps.get_models()
        if model._meta.label != "node.SeenNonce"]
print(hashlib.sha256(repr(rows).encode()).hexdigest())
"""
LATER = """
import django; django.setup()
from django.db import connection
from django.db.migrations.recorder import MigrationRecorder
from capabilities.key.rules.keys import PrivateKey
from dmsweb.setup.steps import create_node_row
from node.models import Node
create_node_row(PrivateKey.generate(), "here")
Node.objects.update(release="0.9.3+5f0c3a9d2b41")
MigrationRecorder(connection).record_applied("volumes", "0001_initial")
"""
VERBS = [sys.executable, "-P", "-m", "dmsweb.cli"]


@pytest.mark.timeout(900)
@pytest.mark.parametrize("database", ["sqlite", "postgresql"])
def test_the_database_of_a_later_release_is_refused_before_anything_is_written(tmp_path, request, database):
    url = request.getfixturevalue("postgres_spare_url") if database == "postgresql" else ""
    environment = {**os.environ, "DMS_HOME": str(tmp_path), "DJANGO_SETTINGS_MODULE": "dmsweb.settings"}
    environment |= {"DMS_TLS": "self", **({"DATABASE_URL": url} if url else {})}
    copy_into_home(tmp_path, url)

    def run(*command: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run(command, env=environment, capture_output=True, text=True, check=False)

    made = run(sys.executable, "-c", LATER + ROWS)
    assert made.returncode == 0, made.stderr
    record = (tmp_path / "db" / "migrated.json").read_text()
    # What `up` does first, another verb that opens the database, and a backup, which would call itself one of 0.2.0.
    for command in (
        [sys.executable, "-c", SCRIPT],
        [*VERBS, "people", "list"],
        [*VERBS, "backup", str(tmp_path / "saved")],
    ):
        done = run(*command)
        assert done.returncode == 1, done.stderr
        for said in ("release 0.9.3", f"release {get_release_version()}", "volumes.0001_initial"):
            assert said in done.stderr, command
    assert run(sys.executable, "-c", ROWS).stdout == made.stdout
    assert (tmp_path / "db" / "migrated.json").read_text() == record
    for name in ("tls", "saved", "key/dms.json", "secrets/cli-token"):
        assert not (tmp_path / name).exists(), name


def test_a_home_whose_rows_are_in_postgresql_gets_no_second_database(tmp_path, postgres_url):
    made = end(begin(tmp_path, DATABASE_URL=postgres_url))
    token = (tmp_path / "secrets" / "cli-token").read_text()
    clean = {name: value for name, value in os.environ.items() if not name.startswith("DATABASE_URL")}
    command = [sys.executable, "-P", "-m", "dmsweb.cli", "people", "login-link", "--json"]
    environment = {**clean, "DMS_HOME": str(tmp_path)}
    asked = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=120, check=False)
    problem = json.loads(asked.stdout)
    assert (asked.returncode, problem["title"]) == (1, "database not named")
    assert "set DATABASE_URL" in problem["hint"] and "password" not in problem["detail"]
    assert (tmp_path / "secrets" / "cli-token").read_text() == token
    assert not list((tmp_path / "db").glob("*.sqlite3"))
    again = end(begin(tmp_path, DATABASE_URL=postgres_url))
    assert (again["did"], again["first"]) == (made["did"], False)
    environment["DATABASE_URL"] = postgres_url
    link = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=120, check=True)
    assert "/login/link/" in json.loads(link.stdout)["login_url"]


EARLIER = """
import django; django.setup()
from django.db import connection
from django.db.migrations.loader import MigrationLoader
from django.db.migrations.recorder import MigrationRecorder
MigrationRecorder(connection).record_unapplied(*MigrationLoader(None).graph.leaf_nodes("deployments")[0])
"""


def test_a_command_does_not_migrate_under_a_running_site(tmp_path):
    environment = {**os.environ, "DMS_HOME": str(tmp_path), "DJANGO_SETTINGS_MODULE": "dmsweb.settings"}
    copy_into_home(tmp_path)
    subprocess.run([sys.executable, "-c", EARLIER], env=environment, check=True)
    home = Home(tmp_path)
    write_json(home.path("run", "site.json"), {"did": "did:key:z6Mk", "version": "0.2.0"})
    with take_lock(home):
        command = [*VERBS, "people", "add", "zoe"]
        done = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == 1
    assert "would migrate its database" in done.stderr and "./dms site down" in done.stderr
    assert not (tmp_path / "key" / "dms.json").exists()
