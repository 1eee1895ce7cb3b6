"""`move_database` takes a stopped site from SQLite to the PostgreSQL in DATABASE_URL."""

import os
import subprocess
import sys
from typing import Any

from django.conf import settings

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from dmsweb.backup.databases import get_database_vendor
from dmsweb.database.record import record_postgresql_database
from dmsweb.database.sqlite_import import copy_sqlite_to_postgresql
from dmsweb.launch.processes.members import is_site_running
from dmsweb.setup.management.base import SiteCommand


class Command(SiteCommand):
    """It can be repeated after an interruption. The SQLite files stay, in the home's folder `sqlite`."""

    help = "Moves a stopped site from SQLite to the empty PostgreSQL database in DATABASE_URL."

    def handle(self, *_: Any, **__: Any) -> None:
        home = settings.DMS_HOME
        if is_site_running(home):
            raise Refusal(
                "site_runs", f"the site in {home.root} is running", hint=f"stop it first: {DMS} site down"
            )
        if get_database_vendor() != "postgresql" or not home.path("db", "dms.sqlite3").exists():
            hint = (
                "set DMS_HOME to a home with a SQLite database, and DATABASE_URL to an empty PostgreSQL one"
            )
            raise Refusal("not_postgresql", "there is nothing to move", hint=hint)
        # Only a process without DATABASE_URL has the SQLite databases as its own.
        without = {name: value for name, value in os.environ.items() if not name.startswith("DATABASE_URL")}
        migrate = [sys.executable, "-P", "-m", "dmsweb.launch.service.site_data", "migrate", "-"]
        if subprocess.run(migrate, env=without, check=False).returncode:
            raise Refusal("not_migrated", "the SQLite databases cannot be brought to this release")
        copy_sqlite_to_postgresql(home.path("db"))
        record_postgresql_database(home, settings.DATABASES["default"])
        home.path("sqlite").mkdir(mode=0o700, exist_ok=True)
        for file in home.path("db").glob("*.sqlite3*"):
            file.replace(home.path("sqlite", file.name))
        self.stdout.write(f"the site is in PostgreSQL now; {home.path('sqlite')} has its former databases")
