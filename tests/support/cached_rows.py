"""Rows with which many tests begin, made once for each process and then written back.

To make a node and three accounts takes a hundred queries and several signatures. To write their rows back takes one
statement for each table.
"""

import pickle
from collections.abc import Callable
from dataclasses import dataclass

from django.db import connection, transaction

from capabilities import selectors
from capabilities.key import custody
from capabilities.key.rules.keys import PrivateKey
from node.actors import actor
from tests.support.database_cleanup import KEPT


@dataclass(frozen=True)
class _Beginning:
    key: PrivateKey
    made: bytes
    filled: str  # a query that finds a row in one of the tables
    statements: tuple[str, ...]


_kept: dict[str, _Beginning] = {}


def load_cached_rows[Made](name: str, make: Callable[[PrivateKey], Made]) -> tuple[PrivateKey, Made]:
    """Return a node's key and what `make` returns for it: rows, which are in the database then.

    What a process remembers of earlier rows is forgotten. `make` is called again where the database has such rows
    already, and on PostgreSQL, whose sequences would not know the numbers that are written back.
    """
    actor.stop_local_actor()
    selectors.clear_context_cache()
    kept = _kept.get(name)
    if kept is not None and not _rows(kept.filled):
        custody.cache_node_key(kept.key)
        with transaction.atomic(), connection.cursor() as cursor:
            for statement in kept.statements:
                cursor.execute(statement)
        return kept.key, pickle.loads(kept.made)
    key = PrivateKey.generate()
    custody.cache_node_key(key)
    if kept is not None or connection.vendor != "sqlite":
        return key, make(key)
    before = _filled()
    made = make(key)
    tables = sorted(_filled() - before)
    if not before:
        anything = " UNION ALL ".join(f'SELECT 1 FROM "{table}"' for table in tables)
        statements = tuple(_insert(table) for table in tables)
        _kept[name] = _Beginning(key, pickle.dumps(made), f"SELECT EXISTS ({anything})", statements)
    return key, made


def _rows(query: str) -> bool:
    with connection.cursor() as cursor:
        cursor.execute(query)
        return bool(cursor.fetchone()[0])


def _filled() -> set[str]:
    """Return the tables that have rows."""
    tables = connection.introspection.django_table_names(only_existing=True, include_views=False)
    return {table for table in set(tables) - KEPT if _rows(f'SELECT EXISTS (SELECT 1 FROM "{table}")')}


def _insert(table: str) -> str:
    """Return the statement that writes the present rows of a table."""
    with connection.cursor() as cursor:
        columns = [
            f'"{column.name}"' for column in connection.introspection.get_table_description(cursor, table)
        ]
        cursor.execute(f'SELECT {", ".join(f"quote({column})" for column in columns)} FROM "{table}"')
        rows = ", ".join(f"({', '.join(row)})" for row in cursor.fetchall())
    return f'INSERT INTO "{table}" ({", ".join(columns)}) VALUES {rows}'
