"""Snapshots and their files, as restic lists them."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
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

    def is_site(self, did: str = "") -> bool:
        """Say whether it holds a site, and no volume. With `did`, it must be that site."""
        return bool(self.tags.site) and not self.tags.name and did in ("", self.tags.site)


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


def site_snapshot(listed: Sequence[Stored], wanted: str = "") -> Stored:
    """Return the snapshot of a site whose id begins with `wanted`, or the newest. Raises Refusal if that is unclear."""
    found = [one for one in listed if one.is_site() and one.id.startswith(wanted)]
    hint = f"{DMS} restore ADDRESS --list shows the backups, and --snapshot chooses one"
    if not found:
        which = f" whose id begins with {wanted[:64]!r}" if wanted else ""
        raise Refusal("not_found", f"the repository has no backup of a site{which}", status=404, hint=hint)
    if wanted and found[1:]:
        raise Refusal("ambiguous", f"the ids of {len(found)} backups begin with {wanted!r}", hint=hint)
    if len({one.tags.site for one in found}) > 1:
        raise Refusal("ambiguous", "the repository has the backups of several sites", hint=hint)
    return max(found, key=lambda one: one.at)
