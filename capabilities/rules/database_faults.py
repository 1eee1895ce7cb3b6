"""Recognizes the errors of a database that is busy or away. They are no bugs, and the request may be repeated."""

import sqlite3
from typing import Final

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal

# Clients and sites of every release repeat a request that is refused with this code.
CODE: Final = "request_timeout"
RETRY_AFTER_S: Final = 5
# PostgreSQL's SQLSTATEs for a lock timeout, a statement timeout, a deadlock, a serialization failure and too many
# connections.
BUSY_STATES: Final = frozenset({"55P03", "57014", "40P01", "40001", "53300"})
# The prefixes of its SQLSTATEs for a broken connection, and for a server that is shutting down or starting.
AWAY_STATE_PREFIXES: Final = ("08", "57P")


def find_database_refusal(error: BaseException | None) -> Refusal | None:
    """Return the refusal for an error of a busy or unreachable database; None for any other error."""
    while error is not None:
        if problem := _describe_problem(error):
            # The driver's own text stays in the log, because it has paths and addresses.
            return Refusal(
                CODE,
                f"the site's database {problem}",
                status=503,
                hint=f"try again; if it persists, an administrator can run {DMS} doctor",
                retry_after_s=RETRY_AFTER_S,
            )
        error = error.__cause__  # Django wraps the driver's error
    return None


def _describe_problem(error: BaseException) -> str:
    if isinstance(error, sqlite3.OperationalError):
        return "is busy" if "is locked" in str(error) else ""
    # Only sites with PostgreSQL load psycopg, so its classes are recognized by name.
    if not any(
        (base.__module__, base.__name__) == ("psycopg", "OperationalError") for base in type(error).__mro__
    ):
        return ""
    state = getattr(error, "sqlstate", None)
    if state in BUSY_STATES:
        return "is busy"
    return "cannot be reached" if state is None or state.startswith(AWAY_STATE_PREFIXES) else ""
