"""Moves a site from SQLite to PostgreSQL, when further machines are to share its database."""

from collections.abc import Iterator, Sequence
from itertools import batched
from pathlib import Path
from typing import Any

from django.apps import apps
from django.conf import settings
from django.db import DataError, connections, models, transaction

from capabilities.rules.refusal import Refusal
from dmsweb.database.schema import migrate_if_needed
from dmsweb.setup.completeness import require_matching_home

NEW = "default"
# The SQLite databases by the aliases that models name.
FILES = {"default": "dms.sqlite3", "nonces": "nonces.sqlite3"}
AT_ONCE = 500
LAST = "SELECT seq FROM sqlite_sequence WHERE name = %s"
CONTINUE = "SELECT setval(pg_get_serial_sequence(%s, %s), %s)"


def copy_sqlite_to_postgresql(folder: Path) -> None:
    """Copy all rows of the SQLite databases in `folder` to the configured PostgreSQL, in one transaction.

    The SQLite databases must have the tables of this release. Rows that the PostgreSQL has already are replaced, so
    that an interrupted move can be repeated. Raises Refusal if they are those of another site.
    """
    if connections[NEW].vendor != "postgresql":
        raise Refusal("not_postgresql", "DATABASE_URL names no PostgreSQL", hint="set DATABASE_URL")
    require_matching_home()
    migrate_if_needed(lambda text: None)
    old = {
        _format_sqlite_alias(alias): _build_sqlite_settings(folder / name) for alias, name in FILES.items()
    }
    connections.settings |= connections.configure_settings({NEW: settings.DATABASES[NEW], **old})
    all_models = apps.get_models(include_auto_created=True)
    tables = [model for model in all_models if model._meta.managed and not model._meta.proxy]
    # PostgreSQL checks references at the end of the transaction, so the order of the tables does not matter.
    with transaction.atomic(using=NEW), connections[NEW].cursor() as cursor:
        for model in tables:
            cursor.execute(f'DELETE FROM "{model._meta.db_table}"')  # noqa: S608 - the name of a model's table
        for model in tables:
            for rows in _read_batches(model):
                _write(model, rows)
            _copy_sequence(model)


def _format_sqlite_alias(alias: str) -> str:
    return f"sqlite-{alias}"


def _build_sqlite_settings(file: Path) -> dict[str, Any]:
    return {"ENGINE": "dmsweb.database.sqlite", "NAME": str(file)}


def _read_batches(model: type[models.Model]) -> Iterator[Sequence[Any]]:
    alias = _format_sqlite_alias(getattr(model, "database", NEW))
    rows = model._base_manager.using(alias).order_by("pk").iterator(AT_ONCE)
    return batched(rows, AT_ONCE, strict=False)


def _write(model: type[models.Model], rows: Sequence[Any]) -> None:
    """Insert rows. SQLite accepts some texts that PostgreSQL refuses: write those rows without such characters."""
    try:
        with transaction.atomic(using=NEW):
            _insert(model, rows)
    except DataError:
        for row in rows:
            _write_sanitized_row(model, row)


def _write_sanitized_row(model: type[models.Model], row: Any) -> None:
    for field in model._meta.local_concrete_fields:
        value = _sanitize_value(getattr(row, field.attname))
        setattr(row, field.attname, value)
        longest = getattr(field, "max_length", None)
        if isinstance(value, str) and longest and len(value) > longest:
            raise Refusal(
                "cannot_move",
                f"the {field.name} of {model._meta.label} {row.pk} has {len(value)} characters, "
                f"and PostgreSQL accepts {longest}",
                hint="shorten it or delete the row, then try again",
            )
    _insert(model, [row])


def _insert(model: type[models.Model], rows: Sequence[Any]) -> None:
    """Insert rows as they are. With `bulk_create`, fields such as `updated_at` would take the present time."""
    connection, fields = connections[NEW], model._meta.local_concrete_fields
    columns = ", ".join(f'"{field.column}"' for field in fields)
    places = ", ".join(["%s"] * len(fields))
    values = [
        [field.get_db_prep_save(getattr(row, field.attname), connection) for field in fields] for row in rows
    ]
    with connection.cursor() as cursor:
        cursor.executemany(f'INSERT INTO "{model._meta.db_table}" ({columns}) VALUES ({places})', values)  # noqa: S608


def _sanitize_value(value: Any) -> Any:
    """Return a value without NUL characters, as the site removes them itself, and without halves of characters."""
    if isinstance(value, str):
        return value.replace("\0", "").encode("utf-16", "surrogatepass").decode("utf-16", "replace")
    if isinstance(value, list):
        return [_sanitize_value(item) for item in value]
    if isinstance(value, dict):
        return {_sanitize_value(key): _sanitize_value(item) for key, item in value.items()}
    return value


def _copy_sequence(model: type[models.Model]) -> None:
    """Let the next row get the number that it would have got in SQLite: those of deleted rows are not used again."""
    number = model._meta.auto_field
    if number is None:
        return
    with connections[_format_sqlite_alias(getattr(model, "database", NEW))].cursor() as cursor:
        cursor.execute(LAST, [model._meta.db_table])
        last = cursor.fetchone()
    if last and last[0]:
        with connections[NEW].cursor() as cursor:
            cursor.execute(CONTINUE, [f'"{model._meta.db_table}"', number.column, last[0]])
