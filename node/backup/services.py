"""Stores the site's repository, and notes its snapshots."""

from __future__ import annotations

import json
from dataclasses import asdict

from capabilities.key.custody import seal_secret
from node.backup.models import Snapshot
from node.backup.rules.location import Location
from node.backup.rules.snapshots import Saved
from node.backup.rules.tags import Tags
from node.backup.selectors import PURPOSE
from node.models import Node, Volume


def sealed(location: Location) -> bytes:
    """Return a repository's key and credentials as its row holds them."""
    return seal_secret(json.dumps(asdict(location)).encode(), PURPOSE)


def site_did() -> str:
    """Return the DID of the site. A backup may come before the migrations, so this reads one column."""
    return Node.objects.order_by("created_at", "pk").values_list("identity__did", flat=True).first() or ""


def volume_tags(volume: Volume, *, reason: str, incomplete: bool = False) -> Tags:
    """Return the tags for a snapshot of a volume."""
    owner = volume.owner.did if volume.owner else ""
    mark = "yes" if incomplete else ""
    return Tags(site_did(), str(reason), str(volume.node_id), volume.folder, volume.name, owner, mark)


def snapshot_note(
    saved: Saved, *, reason: str, volume: Volume | None = None, incomplete: str = ""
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
