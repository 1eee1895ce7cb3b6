"""Remembers the files that downloads of results have brought, for the next upload and the next download.

A file counts as a result for as long as it has the size and the time with which it arrived.
"""

import os
import sqlite3
import stat
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from capabilities.rules.refusal import Refusal
from dmsweb.client.reporting import Reporter
from dmsweb.home import Home

FILE: Final = "downloads.sqlite3"
LOCK_TIMEOUT_S: Final = 30.0
BATCH: Final = 1_000
_SCHEMA: Final = """
    CREATE TABLE IF NOT EXISTS arrivals (path BLOB PRIMARY KEY, top BLOB, stamp TEXT, run TEXT) WITHOUT ROWID;
    CREATE TABLE IF NOT EXISTS projects (job TEXT PRIMARY KEY, folder BLOB) WITHOUT ROWID;
"""
_FOLDER_STAMP: Final = "folder"


@dataclass(frozen=True, slots=True)
class DownloadRecord:
    """The top of the download that brought a file, and its run. The run is empty once a job has got it as input."""

    top: Path
    run: str


class DownloadHistory:
    """The open list, whose paths are resolved. Without a database it knows nothing, and all files count as own."""

    def __init__(self, database: sqlite3.Connection | None) -> None:
        self.error: Exception | None = None
        self._database = database
        self._unwritten: list[tuple[bytes, bytes, str, str]] = []

    def find(self, path: str | Path) -> DownloadRecord | None:
        """Return how a file or folder has arrived; None if no download brought it, or it has changed since."""
        rows = self._execute("SELECT top, stamp, run FROM arrivals WHERE path = ?", os.fsencode(path))
        if rows and rows[0][1] == _read_stamp(path):
            return DownloadRecord(Path(os.fsdecode(rows[0][0])), rows[0][2])
        return None

    def record(self, path: str | Path, top: str | Path, run: str) -> None:
        self._unwritten.append((os.fsencode(path), os.fsencode(top), _read_stamp(path), run))
        if len(self._unwritten) >= BATCH:
            self.commit()

    def mark_as_input(self, path: Path) -> None:
        """Note that a job was given this result, so that its own results do not displace it."""
        self._execute("UPDATE arrivals SET run = '' WHERE path = ?", bytes(path))

    def record_project(self, job_id: str, folder: Path) -> None:
        self._execute("INSERT OR REPLACE INTO projects VALUES (?, ?)", job_id, bytes(folder))

    def commit(self) -> None:
        rows, self._unwritten = self._unwritten, []
        try:
            if self._database:
                self._database.executemany("INSERT OR REPLACE INTO arrivals VALUES (?, ?, ?, ?)", rows)
                self._database.commit()
        except sqlite3.Error as error:
            self.error, self._database = error, None

    def _execute(self, statement: str, *values: object) -> list[Any]:
        try:
            return self._database.execute(statement, values).fetchall() if self._database else []
        except sqlite3.Error as error:
            self.error, self._database = error, None
            return []


@contextmanager
def open_download_history(home: Home, output: Reporter) -> Iterator[DownloadHistory]:
    """Open the list for a change. If that fails, the work goes on with a warning."""
    with ExitStack() as stack:
        try:
            home.root.mkdir(mode=0o700, parents=True, exist_ok=True)
            home.path(FILE).touch(mode=0o600)
            history = DownloadHistory(stack.enter_context(closing(_connect(home))))
        except (OSError, sqlite3.Error) as error:
            history = DownloadHistory(None)
            history.error = error
        try:
            yield history
        finally:  # a part of the results would mislead the next run, too
            history.commit()
            if history.error:
                output.warn(
                    f"{home.path(FILE)} cannot be written ({history.error}), so a later upload may send the results",
                    "name them in .dmsignore, or set DMS_HOME to a folder of yours",
                )


def record_project(home: Home, output: Reporter, job_id: str, folder: Path) -> None:
    """Remember the folder that a script was sent from, and to which its results return."""
    with open_download_history(home, output) as history:
        history.record_project(job_id, folder.resolve())


def find_project(home: Home, job_id: str) -> Path | None:
    """Return the folder of `record_project`, if it is still there."""
    rows = _query(home, "SELECT folder FROM projects WHERE job = ?", job_id)
    return next((folder for (name,) in rows if (folder := Path(os.fsdecode(name))).is_dir()), None)


def iter_downloaded_files(home: Home, folder: Path) -> Iterator[Path]:
    """Yield the files that downloads have brought into a resolved folder. Some may be gone."""
    query, last = (
        "SELECT path FROM arrivals WHERE path > ? AND path < ? ORDER BY path LIMIT ?",
        bytes(folder) + b"/",
    )
    while rows := _query(
        home, query, last, bytes(folder) + b"0", BATCH
    ):  # a long read would block the writers
        yield from (Path(os.fsdecode(path)) for (path,) in rows)
        last = rows[-1][0]


def _query(home: Home, statement: str, *values: object) -> list[Any]:
    """Return rows that the caller can do without."""
    with suppress(OSError, sqlite3.Error):
        if home.path(FILE).exists():
            with closing(_connect(home)) as database:
                return database.execute(statement, values).fetchall()
    return []


def load_results(home: Home, folder: Path) -> dict[str, str]:
    """Return the unchanged results in a folder, as `SelectionRequest` takes them. Forget the others."""
    if not os.path.exists(home.path(FILE)):  # noqa: PTH110 - the home may be closed to this user
        return {}
    prefix = bytes(folder.resolve()).rstrip(b"/") + b"/"
    query = "SELECT path, top, stamp FROM arrivals WHERE path > ? AND path < ?"
    results: dict[str, str] = {}
    try:
        with closing(_connect(home)) as history, history:
            for path, top, stamp in history.execute(query, (prefix, prefix[:-1] + b"0")).fetchall():
                relative = os.fsdecode(path.removeprefix(prefix))
                if _read_stamp(path) != stamp:
                    history.execute("DELETE FROM arrivals WHERE path = ?", (path,))
                elif stamp != _FOLDER_STAMP:  # an argument may name any file, even one that came alone
                    results[relative] = ""
                elif top.startswith(prefix):
                    results[relative] = os.fsdecode(top.removeprefix(prefix))
                else:  # the download has filled the whole folder
                    results[relative] = relative.partition("/")[0]
    except sqlite3.Error as error:
        raise Refusal(
            "unreadable_file",
            f"{home.path(FILE)}, the list of downloaded results, cannot be used: {error}",
            hint="delete that file; earlier results then count as your own files",
        ) from None
    return results


def _connect(home: Home) -> sqlite3.Connection:
    database = sqlite3.connect(home.path(FILE), timeout=LOCK_TIMEOUT_S)
    try:
        database.executescript(_SCHEMA)
    except sqlite3.Error:
        database.close()
        raise
    return database


def _read_stamp(path: bytes | str | Path) -> str:
    """Return what changes when somebody edits a file; empty if it is gone."""
    try:
        status = os.lstat(path)
    except OSError:
        return ""
    return _FOLDER_STAMP if stat.S_ISDIR(status.st_mode) else f"{status.st_size} {status.st_mtime_ns}"
