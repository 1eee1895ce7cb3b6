"""Keeps the rows of snapshots equal to the repository, and chooses those that the keep rules delete."""

from collections import defaultdict
from collections.abc import Sequence
from datetime import datetime, timedelta
from typing import Final

from django.db import transaction

from capabilities.config.numbers import NUMBERS
from capabilities.models import Identity
from node.backups.models import BackupRepository, Snapshot
from node.backups.rules.keep_policy import KeepPolicy, select_snapshots_to_keep
from node.backups.rules.snapshots import ListedSnapshot
from node.backups.rules.tags import CHANGED, CHANGED_WHILE_READ
from node.backups.services import read_site_did_column
from node.models import Node, Volume
from node.periodic.rules import parse_time_zone

# restic 0.14 tells only so much of a new snapshot's id.
SHORT_ID_LENGTH: Final = 8


@transaction.atomic
def sync_snapshot_rows(snapshots: Sequence[ListedSnapshot], *, listed_at: datetime) -> int:
    """Give each snapshot of this site a row. Delete the rows whose snapshot is gone, and return how many.

    Rows are missing after a restore, and when a worker was killed right after restic's end.
    """
    site = read_site_did_column()
    unknown = {
        snapshot.id[:SHORT_ID_LENGTH]: snapshot for snapshot in snapshots if snapshot.tags.site == site
    }
    gone = 0
    for row in Snapshot.objects.only("restic_id", "created_at"):
        if unknown.pop(row.restic_id[:SHORT_ID_LENGTH], None) is None and row.created_at < listed_at:
            row.delete()
            gone += 1
    Snapshot.objects.bulk_create(
        _build_snapshot_row(snapshot)
        for snapshot in unknown.values()
        if snapshot.tags.reason in Snapshot.Reason.values
    )
    return gone


def _build_snapshot_row(stored: ListedSnapshot) -> Snapshot:
    tags = stored.tags
    row = Snapshot(restic_id=stored.id, root=stored.root, reason=tags.reason, created_at=stored.at)
    if tags.incomplete == CHANGED:
        row.incomplete = CHANGED_WHILE_READ
    elif tags.incomplete:
        row.incomplete = "the backup command of its service has made no dump of the latest writes"
    if tags.name:
        row.folder, row.name = tags.folder, tags.name
        row.node = Node.known.filter(pk=tags.node).first()
        row.owner = Identity.objects.filter(did=tags.owner).first()
        # A younger volume only has the name of the one that was saved.
        same = Volume.objects.filter(node=row.node, folder=tags.folder, name=tags.name)
        row.volume = same.filter(created_at__lte=stored.at).first()
    return row


@transaction.atomic
def expire_snapshots(
    repository: BackupRepository, snapshots: Sequence[ListedSnapshot], *, now: datetime
) -> list[str]:
    """Delete the rows that the keep rules drop, and return the snapshots that restic must forget.

    Among them are unfinished ones, such as the first pass over a volume, which a killed worker has left.
    """
    recent = timedelta(seconds=NUMBERS.backup_recent_s)
    keep = KeepPolicy(repository.keep_daily, repository.keep_weekly, repository.keep_monthly, recent)
    series: defaultdict[object, list[Snapshot]] = defaultdict(list)
    for row in Snapshot.objects.all():
        # A new volume with the name of a deleted one must not push that one's snapshots out.
        series[row.volume_id or (row.node_id, row.folder, row.name)].append(row)
    dropped: list[str] = []
    for rows in series.values():
        times, ended = [row.created_at for row in rows], bool(rows[0].name and not rows[0].volume_id)
        staying = select_snapshots_to_keep(
            times, keep, now=now, zone=parse_time_zone(repository.time_zone), ended=ended
        )
        if not ended:  # incomplete backups never push the last complete one out
            staying.update([row.created_at for row in rows if not row.incomplete][:1])
        for row in (row for row in rows if row.created_at not in staying):
            dropped.append(row.restic_id)
            row.delete()
    site, before = read_site_did_column(), now - timedelta(seconds=NUMBERS.backup_step_s)
    own = (snapshot for snapshot in snapshots if snapshot.tags.site == site and snapshot.at < before)
    return dropped + [snapshot.id for snapshot in own if snapshot.tags.reason not in Snapshot.Reason.values]
