"""Each thread has its own connection to the database, and PostgreSQL accepts only a hundred."""

from django.db import connection


def close_database_connection() -> None:
    """Close this thread's connection to a database server before a long wait. The next query opens another one."""
    if connection.vendor != "sqlite" and not connection.in_atomic_block:
        connection.close()
