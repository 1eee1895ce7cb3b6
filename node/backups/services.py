"""Stores the site's repository, and notes its snapshots."""

import json
from dataclasses import asdict

from capabilities.key.custody import seal_secret
from node.backups.models import Snapshot
from node.backups.rules.location import RepositoryLocation
from node.backups.rules.snapshots import SavedSnapshot
from node.backups.rules.tags import SnapshotTags
from node.backups.selectors import PURPOSE
from node.models import Node, Volume


def seal_repository_location(location: RepositoryLocation) -> bytes:
    """Return a repository's key and credentials as its row holds them."""
    return seal_secret(json.dumps(asdict(location)).encode(), PURPOSE)


def read_site_did_column() -> str:
    """Return the DID of the site. A backup may come before the migrations, so this reads one column."""
    return Node.objects.order_by("created_at", "pk").values_list("identity__did", flat=True).first() or ""


def build_volume_snapshot_tags(volume: Volume, *, reason: str, incomplete: bool = False) -> SnapshotTags:
    """Return the tags for a snapshot of a volume."""
    owner = volume.owner.did if volume.owner else ""
    mark = "yes" if incomplete else ""
    return SnapshotTags(
        read_site_did_column(), str(reason), str(volume.node_id), volume.folder, volume.name, owner, mark
    )


def record_snapshot(
    saved: SavedSnapshot, *, reason: str, volume: Volume | None = None, incomplete: str = ""
) -> Snapshot:
    """Write the row of a new snapshot of a volume, or of the site."""
    row = Snapshot(
        restic_id=saved.id, root=saved.root, reason=reason, files=saved.files, incomplete=incomplete
    )
    row.size_bytes, row.added_bytes = saved.size_bytes, saved.added_bytes
    if volume is not None:
        row.node_id, row.owner_id = volume.node_id, volume.owner_id
        row.folder, row.name = volume.folder, volume.name
        # Somebody may have deleted the volume while restic read it.
        row.volume = Volume.objects.filter(pk=volume.pk).first()
        row.used_bytes = row.volume.used_bytes if row.volume and row.volume.measured_at else None
    # A comparison with the repository may have found the snapshot first.
    Snapshot.objects.filter(restic_id__startswith=saved.id).delete()
    row.save()
    return row
