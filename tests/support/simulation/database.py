"""The databases of one site, in memory."""

from collections.abc import Callable, Mapping
from functools import cache, partial
from types import SimpleNamespace
from typing import Any

from django.db import connections
from django.utils import timezone

from dmsweb.database.sqlite.base import DatabaseWrapper
from tests.support import migrated_databases

# The bytes of each database, by its alias.
type DatabaseImage = Mapping[str, bytes]
# These two bytes of a file's header say whether it has a write-ahead log, which a database in memory cannot have.
JOURNAL_MODE = slice(18, 20)
UNREACHABLE_DATABASE = "the simulated database cannot be reached"


@cache
def load_migrated_image() -> DatabaseImage:
    images = {}
    for alias in migrated_databases.NAMES:
        content = bytearray(migrated_databases.get_sqlite_template(alias).read_bytes())
        content[JOURNAL_MODE] = b"\x01\x01"
        images[alias] = bytes(content)
    return images


class Database:
    """`guard` gets each statement, and raises if the caller cannot run it. `on_commit` hears of lasting writes."""

    def __init__(self, image: DatabaseImage, guard: Callable[[str], None]) -> None:
        self.on_commit: Callable[[], object] = lambda: None
        self._guard = guard
        self._wrappers = {alias: self._open(alias, content) for alias, content in image.items()}
        self.connections = SimpleNamespace(**self._wrappers)

    @property
    def is_in_transaction(self) -> bool:
        return self._wrappers["default"].in_atomic_block

    def query(self, sql: str, *parameters: object) -> list[tuple[Any, ...]]:
        """Return rows without the ORM, for conditions that are checked after every step."""
        return self._wrappers["default"].connection.execute(sql, parameters).fetchall()

    def save_image(self) -> DatabaseImage:
        return {alias: wrapper.connection.serialize() for alias, wrapper in self._wrappers.items()}

    def close(self) -> None:
        for wrapper in self._wrappers.values():
            wrapper.connection.close()

    def _open(self, alias: str, content: bytes) -> DatabaseWrapper:
        options = {"NAME": ":memory:", "OPTIONS": {}, "CONN_MAX_AGE": None}
        wrapper = DatabaseWrapper(connections.settings[alias] | options, alias)
        wrapper.connect()
        wrapper.connection.deserialize(content)
        wrapper.connection.create_function("strftime", 2, _format_now)
        wrapper.execute_wrappers.append(self._execute)
        wrapper.commit = partial(self._commit, wrapper)
        return wrapper

    def _execute(self, execute: Callable[..., Any], sql: str, *arguments: Any) -> Any:
        self._guard(sql)
        result = execute(sql, *arguments)
        if is_write(sql) and not self.is_in_transaction:
            self.on_commit()
        return result

    def _commit(self, wrapper: DatabaseWrapper) -> None:
        DatabaseWrapper.commit(wrapper)
        self.on_commit()


def is_write(sql: str) -> bool:
    return sql.startswith(("INSERT", "UPDATE", "DELETE"))


def _format_now(pattern: str, moment: str) -> str:
    """Answer Django's `Now()` from the simulated clock, which SQLite does not know."""
    assert (pattern, moment) == ("%Y-%m-%d %H:%M:%f", "NOW")
    return timezone.now().strftime("%Y-%m-%d %H:%M:%S.%f")
