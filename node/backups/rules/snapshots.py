"""Snapshots and their files, as restic lists them."""

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from node.backups.rules.tags import SnapshotTags


@dataclass(frozen=True, slots=True)
class SavedSnapshot:
    """A new snapshot. `root` is the folder at its top, and `unread` has the files that restic could not read."""

    id: str
    root: str
    files: int
    size_bytes: int
    added_bytes: int
    unread: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class ListedSnapshot:
    """A snapshot that the repository lists."""

    id: str
    root: str
    at: datetime
    tags: SnapshotTags

    def is_site(self, did: str = "") -> bool:
        """Say whether it holds a site, and no volume. With `did`, it must be that site."""
        return bool(self.tags.site) and not self.tags.name and did in ("", self.tags.site)


@dataclass(frozen=True, slots=True)
class SnapshotFile:
    """A file in a snapshot. `type` is restic's word, such as file, dir or symlink; `path` begins with /ROOT."""

    path: str
    type: str
    size: int
    mode: int
    uid: int
    gid: int
    modified_at: datetime


def select_site_snapshot(snapshots: Sequence[ListedSnapshot], id_prefix: str = "") -> ListedSnapshot:
    """Return the snapshot of a site whose id begins with `id_prefix`, or the newest.

    Raises Refusal if that is unclear.
    """
    matches = [snapshot for snapshot in snapshots if snapshot.is_site() and snapshot.id.startswith(id_prefix)]
    hint = f"{DMS} site restore ADDRESS --list shows the backups, and --snapshot chooses one"
    if not matches:
        which = f" whose id begins with {id_prefix[:64]!r}" if id_prefix else ""
        raise Refusal("not_found", f"the repository has no backup of a site{which}", status=404, hint=hint)
    if id_prefix and matches[1:]:
        raise Refusal("ambiguous", f"the ids of {len(matches)} backups begin with {id_prefix!r}", hint=hint)
    if len({snapshot.tags.site for snapshot in matches}) > 1:
        raise Refusal("ambiguous", "the repository has the backups of several sites", hint=hint)
    return max(matches, key=lambda snapshot: snapshot.at)
