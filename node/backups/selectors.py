"""Reads the site's repository and its runs."""

import json
from datetime import datetime, timedelta
from typing import Final

from django.db.models import QuerySet

from capabilities.config.numbers import NUMBERS
from capabilities.key.custody import unseal_secret
from capabilities.models import Identity
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from capabilities.services import authorize, can_see_all_deployments
from node.backups.models import BackupRepository, BackupRun, Snapshot
from node.backups.rules import RepositoryLocation, format_run_kind
from node.models import Volume
from node.pages.rules.formats import format_count
from node.periodic.rules import Recurrence

PURPOSE: Final = b"backup repository"
SET: Final = "/dms/backup/set"


def can_see_all_backups(identity: Identity) -> bool:
    """Say whether other people's backups are open to somebody. Whoever chooses the repository can read them anyway."""
    return can_see_all_deployments(identity) and authorize(identity, SET).allowed


def can_manage_volume_backups(identity: Identity, volume: Volume) -> bool:
    """Say whether the backups of a volume are this identity's business. A share does not make them so."""
    if identity.is_guest_account:
        return False
    return volume.owner_id == identity.pk or can_see_all_backups(identity)


def find_backup_repository() -> BackupRepository | None:
    """Return the site's repository; None until an operator has set up backups."""
    return BackupRepository.objects.order_by("pk").first()


def require_backup_repository() -> BackupRepository:
    """Return the site's repository. Raises Refusal if there is none."""
    if row := find_backup_repository():
        return row
    hint = f"an administrator sets them up: {DMS} site backups set ADDRESS"
    raise Refusal("no_repository", "this site has no backups set up", status=409, hint=hint)


def unseal_repository_location(row: BackupRepository) -> RepositoryLocation:
    """Return the repository with its key and credentials. Only the host node can."""
    return RepositoryLocation(**json.loads(unseal_secret(bytes(row.sealed), PURPOSE)))


def parse_backup_schedule(row: BackupRepository) -> Recurrence | None:
    """Return the times of the backups; None if they come only on request."""
    return Recurrence.parse(row.schedule, row.time_zone) if row.schedule else None


def list_unfinished_backup_runs() -> QuerySet[BackupRun]:
    """Return the backups and proofs that have not ended."""
    return BackupRun.objects.filter(ended_at=None)


def find_last_backup_run(kind: str) -> BackupRun | None:
    """Return the last backup, or the last proof, that has ended."""
    return BackupRun.objects.filter(kind=kind).exclude(ended_at=None).first()


def is_backup_overdue(row: BackupRepository, now: datetime) -> bool:
    """Say whether a backup should have ended hours ago: it hangs, or no worker has begun it."""
    late = now - timedelta(seconds=NUMBERS.backup_late_s)
    unfinished = list_unfinished_backup_runs().filter(kind=BackupRun.Kind.BACKUP, created_at__lt=late)
    return bool(row.backup_at and row.backup_at < late) or unfinished.exists()


def describe_backup_problem(row: BackupRepository | None, now: datetime) -> str:
    """Return why the backups would not bring the site back as it is; empty if they would."""
    if row is None:
        return "backups are not set up"
    for kind in BackupRun.Kind.values:
        if (run := find_last_backup_run(kind)) and run.state == BackupRun.State.FAILED:
            return f"the last {format_run_kind(kind)} failed"
    if is_backup_overdue(row, now):
        return "the backup is overdue"
    return "" if Snapshot.objects.filter(name="").exists() else "there is no backup yet"


def describe_abandoned_backups() -> str:
    """Return what people lose if the site leaves its repository; empty if that has no backup of a volume."""
    rows, row = Snapshot.objects.exclude(name="").order_by(), find_backup_repository()
    if row is None or not (backups := rows.count()):
        return ""
    volumes = format_count(rows.values("owner", "name").distinct().count(), "volume")
    return (
        f"people can no longer list or restore {format_count(backups, 'backup')} of {volumes}, which stay in "
        f"{row.address}; they are back with the first backup to that address and its key"
    )
