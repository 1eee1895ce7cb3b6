"""One migrated database for a whole test session, copied wherever a test wants tables and not the migrating.

The first process that wants it makes it; the others wait for that one. It lies below the session's root, so that
code with other migrations makes another. What a test says about migrating or about a first start uses none of this.
"""

import fcntl
import hashlib
import os
import shutil
import subprocess
import sys
from collections.abc import Callable, Mapping
from pathlib import Path

from dmsweb.home import Home
from tests.support.home import ROOT_VARIABLE
from tests.support.services import create_postgres_database

POSTGRES_TEMPLATE = "dms_migrated"
SQLITE = "sqlite"
# Closing the database leaves no data in side files.
MAKE = """
import os
os.environ.setdefault("DJANGO_SETTINGS_MODULE", "dmsweb.settings")
import django
django.setup()
from django.db import connections
from dmsweb.database.schema import migrate_if_needed
migrate_if_needed(lambda text: None)
connections.close_all()
"""
NAMES = {"default": "dms.sqlite3", "nonces": "nonces.sqlite3"}


def copy_into_home(home: Path, database_url: str = "") -> None:
    """Put migrated databases into an empty home, or the record that the one of `database_url` is migrated."""
    if database_url:
        record = _postgres(database_url).path("db", "migrated.json")
        Home(home).create()
        shutil.copyfile(record, home / "db" / "migrated.json")
    else:
        Home(home).create()
        for path in _sqlite().path("db").iterdir():
            if path.name.endswith((".sqlite3", ".json")):
                shutil.copyfile(path, home / "db" / path.name)


def prepare_test_databases(databases: Mapping[str, Mapping[str, object]]) -> None:
    """Let Django find its test databases migrated; to be said before it looks for them."""
    for alias, settings in databases.items():
        test = settings["TEST"]
        assert isinstance(test, dict)
        if str(settings["ENGINE"]).endswith("sqlite"):
            shutil.copyfile(_sqlite().path("db", NAMES[alias]), str(test["NAME"]))
        else:
            test["TEMPLATE"] = ensure_postgres_template(os.environ["DATABASE_URL"])


def get_sqlite_template(alias: str) -> Path:
    """Return the file of a migrated database, to copy from."""
    return _sqlite().path("db", NAMES[alias])


def ensure_postgres_template(url: str) -> str:
    """Return the name of a migrated database in the cluster of `url`, to make others from."""
    _postgres(url)
    return POSTGRES_TEMPLATE


def _sqlite() -> Home:
    return _made(SQLITE, dict)


def _postgres(url: str) -> Home:
    cluster = url.rpartition("/")[0]
    name = hashlib.sha256(cluster.encode()).hexdigest()[:8]
    return _made(name, lambda: {"DATABASE_URL": create_postgres_database(url, POSTGRES_TEMPLATE)})


def _made(name: str, database: Callable[[], dict[str, str]]) -> Home:
    """Return the session's migrated home of this name, made by whoever comes first."""
    home = Home(Path(os.environ[ROOT_VARIABLE], f"migrated-{name}"))
    with Path(f"{home.root}.lock").open("w") as guard:
        fcntl.flock(guard, fcntl.LOCK_EX)
        if not home.path("db", "migrated.json").exists():
            clean = {key: value for key, value in os.environ.items() if key != "DATABASE_URL"}
            home.create()
            environment = {**clean, "DMS_LOG_LEVEL": "WARNING", "DMS_HOME": str(home.root), **database()}
            done = subprocess.run(
                [sys.executable, "-P", "-c", MAKE], env=environment, capture_output=True, text=True
            )
            assert done.returncode == 0, done.stderr[-2000:]
    return home
