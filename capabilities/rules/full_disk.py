"""Detection of a full disk, and the refusal that says which disk it is, how much is needed and what to do.

A full disk is not an error of the program. The step that met it has failed and is repeated later.
"""

import errno
import os
import shutil
import sqlite3
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Final

from capabilities.config.numbers import NUMBERS
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal

CODE: Final = "disk_full"
FULL: Final = frozenset({errno.ENOSPC, errno.EDQUOT})
# The first byte of SQLite's error codes: 13 disk full; 10 input or output failed; 14 a file cannot be opened.
SQLITE_FULL, SQLITE_MAYBE = 13, frozenset({10, 14})
MIB: Final = 1 << 20
# The file in the home that names the engine's folders, one a line.
ENGINE_ROOT: Final = "work/engine-root"


def get_home_root() -> Path:
    """Return the folder of the site that this process belongs to."""
    return Path(os.environ.get("DMS_HOME") or "~/.dms").expanduser()


def find_engine_root(home: Path) -> Path | None:
    """Return the fullest folder in which this machine's engine keeps images or containers; None if unknown."""
    try:
        return find_least_free_folder((home / ENGINE_ROOT).read_text().splitlines())
    except OSError:
        return None


def find_least_free_folder(folders: Iterable[str]) -> Path | None:
    """Return the one of the existing folders whose disk has the least free space."""
    existing = [path for path in map(Path, folders) if path.is_absolute() and os.path.isdir(path)]  # noqa: PTH112
    return min(existing, key=lambda path: measure_free_bytes(path) or 0, default=None)


def record_engine_roots(home: Path, *folders: str) -> None:
    """Store the engine's folders for all processes of the site. There are none if it is not on this machine."""
    file, root = home / ENGINE_ROOT, "\n".join(folders)
    if not file.exists() or file.read_text() != root:
        file.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        file.write_text(root)


def measure_free_bytes(place: Path) -> int | None:
    """Return the free bytes on the disk of `place`, or of the nearest existing folder above it; None if unknown."""
    for folder in (place, *place.parents):
        try:
            return shutil.disk_usage(folder).free
        except FileNotFoundError:
            continue
        except OSError:
            return None
    return None


def find_disk_full_refusal(error: BaseException | None, home: Path | None = None) -> Refusal | None:
    """Return the refusal for an error that a full disk has caused; None for any other error."""
    root = home or get_home_root()
    for cause in _iter_causes(error):
        if isinstance(cause, Refusal):
            if cause.code == CODE:
                return cause
        elif isinstance(cause, OSError) and cause.errno in FULL:
            return build_disk_full_refusal(
                Path(os.fsdecode(cause.filename)) if isinstance(cause.filename, str | bytes) else root
            )
        elif type(cause).__name__ == "DiskFull":  # PostgreSQL's own disk, perhaps on another machine
            return build_disk_full_refusal(None)
        elif isinstance(cause, sqlite3.Error) and _is_sqlite_disk_full(cause, root):
            return build_disk_full_refusal(root)
    return None


def build_disk_full_refusal(place: Path | None) -> Refusal:
    """Return the refusal for a full disk at `place`; None means the disk of the database server."""
    needed = NUMBERS.home_min_free_bytes // MIB
    if place is None:
        what = "the disk of the database server is full"
    else:
        free = measure_free_bytes(place)
        left = "" if free is None else f": {free // MIB} MiB are free"
        what = f"the disk that holds {place} is full{left}, {needed} MiB are needed"
    return Refusal(
        CODE,
        what,
        status=507,
        hint=f"free {needed} MiB there: delete files, volumes ({DMS} volumes list), "
        f"images ({DMS} machines image list) or ended deployments ({DMS} deployments prune). "
        "Then the site continues by itself. Running workloads are not affected",
    )


def require_free_disk() -> None:
    """Refuse new work while the disk of the site's home has less room than the site needs for itself."""
    root = get_home_root()
    free = measure_free_bytes(root)
    if free is not None and free < NUMBERS.home_min_free_bytes:
        raise build_disk_full_refusal(root)


def _is_sqlite_disk_full(error: sqlite3.Error, root: Path) -> bool:
    code = getattr(error, "sqlite_errorcode", 0) & 0xFF
    if code == SQLITE_FULL:
        return True
    # If only the files beside the database cannot grow, SQLite reports one of these other codes.
    free = measure_free_bytes(root)
    return code in SQLITE_MAYBE and free is not None and free < MIB


def _iter_causes(error: BaseException | None) -> Iterator[BaseException]:
    seen: set[int] = set()
    while error is not None and id(error) not in seen:
        seen.add(id(error))
        yield error
        error = error.__cause__ or error.__context__
