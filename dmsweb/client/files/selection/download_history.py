"""Remembers the files that downloads of results have brought, so that the next upload leaves them at home.

A file counts as a result for as long as it has the size and the time with which it arrived.
"""

from __future__ import annotations

import os
import sqlite3
import stat
from collections.abc import Iterable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Final

from capabilities.rules.refusal import Refusal
from dmsweb.client.reporting import Reporter
from dmsweb.home import Home

FILE: Final = "downloads.sqlite3"
LOCK_TIMEOUT_S: Final = 30.0
_SCHEMA: Final = (
    "CREATE TABLE IF NOT EXISTS results (path BLOB PRIMARY KEY, top BLOB, stamp TEXT) WITHOUT ROWID"
)
_FOLDER_STAMP: Final = "folder"


def record_results(home: Home, output: Reporter, top: Path, paths: Iterable[Path]) -> None:
    """Remember the files and folders that a download to `top` has created or changed. All paths are resolved."""
    rows = [(bytes(path), bytes(top), stamp) for path in paths if (stamp := _read_stamp(bytes(path)))]
    if not rows:
        return
    try:
        home.root.mkdir(mode=0o700, parents=True, exist_ok=True)
        home.path(FILE).touch(mode=0o600)
        with _open_history(home) as history:
            history.executemany("INSERT OR REPLACE INTO results VALUES (?, ?, ?)", rows)
    except (OSError, sqlite3.Error) as error:
        output.warn(
            f"{home.path(FILE)} cannot be written ({error}), so a later upload may send these results",
            f"name {top.name} in .dmsignore, or set DMS_HOME to a folder of yours",
        )


def load_results(home: Home, folder: Path) -> dict[str, str]:
    """Return the unchanged results in a folder, as `SelectionRequest` takes them. Forget the others."""
    if not os.path.exists(home.path(FILE)):  # noqa: PTH110 - the home may be closed to this user
        return {}
    prefix = bytes(folder.resolve()).rstrip(b"/") + b"/"
    query = "SELECT path, top, stamp FROM results WHERE path > ? AND path < ?"
    results: dict[str, str] = {}
    try:
        with _open_history(home) as history:
            for path, top, stamp in history.execute(query, (prefix, prefix[:-1] + b"0")).fetchall():
                relative = os.fsdecode(path.removeprefix(prefix))
                if _read_stamp(path) != stamp:
                    history.execute("DELETE FROM results WHERE path = ?", (path,))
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


@contextmanager
def _open_history(home: Home) -> Iterator[sqlite3.Connection]:
    with closing(sqlite3.connect(home.path(FILE), timeout=LOCK_TIMEOUT_S)) as history, history:
        history.execute(_SCHEMA)
        yield history


def _read_stamp(path: bytes) -> str:
    """Return what changes when somebody edits a file; empty if it is gone."""
    try:
        status = os.lstat(path)
    except OSError:
        return ""
    return _FOLDER_STAMP if stat.S_ISDIR(status.st_mode) else f"{status.st_size} {int(status.st_mtime)}"
