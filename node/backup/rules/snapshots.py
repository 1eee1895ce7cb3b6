"""Snapshots and their files, as restic lists them."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime

from node.backup.rules.tags import Tags


@dataclass(frozen=True, slots=True)
class Saved:
    """A new snapshot. `root` is the folder at its top, and `unread` has the files that restic could not read."""

    id: str
    root: str
    files: int
    size_bytes: int
    added_bytes: int
    unread: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class Stored:
    """A snapshot that the repository lists."""

    id: str
    root: str
    at: datetime
    tags: Tags


@dataclass(frozen=True, slots=True)
class Entry:
    """A file in a snapshot. `type` is restic's word, such as file, dir or symlink; `path` begins with /ROOT."""

    path: str
    type: str
    size: int
    mode: int
    uid: int
    gid: int
    modified_at: datetime
