"""The home's record of its PostgreSQL database, so that no command creates a second database by mistake.

Without the record, a command without DATABASE_URL would create a new SQLite database, with another administrator and a
token that the running site does not know. The record does not contain the password.
"""

import hashlib
from pathlib import Path
from typing import Any

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from dmsweb.home import Home

FILE = ("db", "postgresql")


def record_postgresql_database(home: Home, database: dict[str, Any]) -> None:
    """Record the name of the PostgreSQL database in Django's settings. For SQLite, record nothing."""
    if "postgresql" not in str(database["ENGINE"]):
        return
    host, port = database.get("HOST") or "localhost", database.get("PORT") or "5432"
    text = f"{database['NAME']} at {host}:{port}\n"
    path = home.path(*FILE)
    if not path.exists() or path.read_text() != text:
        path.write_text(text)


def build_client_name_option(home: Home) -> dict[str, str]:
    """Return libpq's option that names this home to the server: by its key file, and by the inode of its folder.

    A copy of the home has the same key and another inode. A container that mounts the home has the same of both.
    """
    try:
        key = hashlib.sha256(home.path("key", "dms.json").read_bytes()).hexdigest()[:12]
    except OSError:
        return {}
    return {"fallback_application_name": f"dmsweb {key} {home.root.stat().st_ino}"}


def require_no_postgresql_record(home: Home) -> None:
    """Refuse to create a SQLite database in a home whose data is in PostgreSQL."""
    path: Path = home.path(*FILE)
    try:
        name = path.read_text().strip()
    except FileNotFoundError:
        return
    raise Refusal(
        "database_not_named",
        f"the data of the site in {home.root} is in the PostgreSQL database {name}, and DATABASE_URL is not set",
        status=503,
        hint=f"set DATABASE_URL (or DATABASE_URL_FILE) as for `{DMS} up`: postgresql://USER:PASSWORD@HOST:PORT/NAME; "
        f"to start again with an empty SQLite database, remove {path}",
    )
