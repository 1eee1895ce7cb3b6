"""SQLite for several busy processes: Django's backend with a gate for writes (`gate.py`).

A connection takes the gate for BEGIN, and for any statement outside a transaction that is not clearly a read. It gives
the gate back after its transaction. Reads outside a transaction never wait. In-memory databases have no gate.
"""

import os
import sqlite3
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any
from urllib.parse import unquote, urlsplit

from django.db.backends.sqlite3 import base

from dmsweb.database.sqlite.gate import GateTimeoutError, WriteGate, get_write_gate

READS = ("SELECT", "PRAGMA", "EXPLAIN")


class GatedCursor(base.SQLiteCursorWrapper):
    """A cursor that takes the gate for statements that may write."""

    def __init__(self, connection: sqlite3.Connection, wrapper: DatabaseWrapper) -> None:
        super().__init__(connection)
        self._wrapper = wrapper
        self._rows: Iterator[Any] | None = None

    def execute(self, query: str, params: Any = None) -> Any:
        """Execute a statement, and take the gate first if it may write."""
        self._rows = None
        if query.lstrip()[:7].upper().startswith(READS):
            return super().execute(query, params)
        self._wrapper.enter_gate()
        try:
            result = super().execute(query, params)
            if self.description is not None:
                # INSERT ... RETURNING ends with its last row, so read all rows before giving the gate back.
                self._rows = iter(super().fetchall())
            return result
        finally:
            self._wrapper.leave_gate()

    def executemany(self, query: str, param_list: Iterable[Any]) -> Any:
        """Take the gate, and execute the statement for each set of parameters."""
        self._rows = None
        self._wrapper.enter_gate()
        try:
            return super().executemany(query, param_list)
        finally:
            self._wrapper.leave_gate()

    def fetchone(self) -> Any:
        """Return the next row, or None after the last one."""
        return super().fetchone() if self._rows is None else next(self._rows, None)

    def fetchmany(self, size: int | None = None) -> list[Any]:
        """Return the next rows."""
        count = self.arraysize if size is None else size
        if self._rows is None:
            return super().fetchmany(count)
        return [row for _, row in zip(range(count), self._rows, strict=False)]

    def fetchall(self) -> list[Any]:
        """Return the remaining rows."""
        return super().fetchall() if self._rows is None else list(self._rows)

    def __next__(self) -> Any:
        return super().__next__() if self._rows is None else next(self._rows)


class DatabaseWrapper(base.DatabaseWrapper):
    """Django's SQLite connection, which takes the gate for its writes."""

    _gate: WriteGate | None = None
    _gate_timeout_s: float = 30.0
    _holder_pid: int = (
        0  # pid of the process that holds the gate through this connection; a forked child does not hold it
    )

    def get_new_connection(self, conn_params: dict[str, Any]) -> sqlite3.Connection:
        """Connect to the file. For a new file, take the gate, because switching it to WAL mode is a write."""
        self._gate = (
            None if self.is_in_memory_db() else get_write_gate(_get_database_path(conn_params["database"]))
        )
        self._gate_timeout_s = float(conn_params.get("timeout", 30.0))
        if self._gate is None or _is_wal(self._gate.path):
            return self._connect(conn_params)
        self.enter_gate()
        try:
            return self._connect(conn_params)
        finally:
            self._release()

    def _connect(self, conn_params: dict[str, Any]) -> sqlite3.Connection:
        connection: sqlite3.Connection = super().get_new_connection(conn_params)
        return connection

    def create_cursor(self, name: str | None = None) -> Any:
        """Return a cursor that uses the gate."""
        return self.connection.cursor(factory=lambda connection: GatedCursor(connection, self))

    def is_usable(self) -> bool:
        """Say whether the connection can still read its file. After an error, Django asks this and reconnects if not.

        If the WAL file was removed (by a restored backup, or by hand), every further statement on the connection fails,
        and a worker that kept it would never recover.
        """
        try:
            super().create_cursor().execute("SELECT COUNT(*) FROM sqlite_master")
        except sqlite3.Error:
            return False
        return True

    def enter_gate(self) -> None:
        """Wait for the gate unless this connection holds it. Raises `sqlite3.OperationalError` after the timeout."""
        if self._gate is None or self._holder_pid == os.getpid():
            return
        try:
            self._gate.acquire(self._gate_timeout_s)
        except GateTimeoutError as timeout:
            raise sqlite3.OperationalError(f"database is locked: {timeout}") from None
        self._holder_pid = os.getpid()

    def leave_gate(self) -> None:
        """Give the gate back unless a transaction is still open."""
        if self._holder_pid and not (self.connection is not None and self.connection.in_transaction):
            self._release()

    def _release(self) -> None:
        inside, self._holder_pid = self._holder_pid, 0
        if self._gate is not None and inside == os.getpid():
            self._gate.release()

    def commit(self) -> None:
        """Commit, and give the gate back."""
        try:
            super().commit()
        finally:
            self.leave_gate()

    def rollback(self) -> None:
        """Roll back, and give the gate back."""
        try:
            super().rollback()
        finally:
            self.leave_gate()

    def close(self) -> None:
        """Close the connection, which ends its transaction, and give the gate back."""
        self.validate_thread_sharing()
        try:
            super().close()
        finally:
            self._release()

    def __del__(self) -> None:
        # When a thread ends inside a transaction, its connection is deleted. Close it to roll back and free the gate.
        if self._holder_pid == os.getpid():
            try:
                self.connection.close()
            finally:
                self._release()


def _get_database_path(database: Any) -> str:
    text = os.fspath(database)
    return unquote(urlsplit(text).path) if text.startswith("file:") else text


def _is_wal(path: str) -> bool:
    """Say whether a process already has the file open in WAL mode.

    This does not open the database file itself: closing it would drop all locks of this process on it, because POSIX
    locks belong to the process. Another process could then remove the WAL file while it is in use.
    """
    return Path(f"{path}-wal").exists()
