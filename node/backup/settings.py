"""Sets up the site's backups, changes their times, and ends them."""

from __future__ import annotations

import secrets
from dataclasses import replace
from pathlib import Path
from typing import Final

from django.conf import settings
from django.db import transaction
from django.utils import timezone

from capabilities.rules.refusal import Refusal
from node.backup.messages import BackupSettingsRequest
from node.backup.models import BackupRepository, BackupRun, Snapshot
from node.backup.rules.location import Kind, Location, address_of, host_key_of, invalid
from node.backup.selectors import location_of, open_runs, recurrence_of, repository
from node.backup.services import sealed
from node.notice.rules.kinds import Kind as Notice
from node.notice.services import mended_except
from node.outside import OUTSIDE
from node.periodic.rules import Recurrence, zone_named

NIGHTLY: Final = "0 3 * * *"
ADMISSION: Final = ("access_key", "secret_key", "region", "ssh_key", "host_key")
TIMES: Final = ("schedule", "time_zone", "keep_daily", "keep_weekly", "keep_monthly")


def repository_set(wanted: BackupSettingsRequest) -> str:
    """Store all that the request names or, after a fault, nothing. Return the key if the site has made one.

    A new address or credential is tried first, and an address without a repository gets one.
    """
    row = repository() or BackupRepository(schedule=NIGHTLY)
    _set_times(row, wanted)
    earlier_id, made = row.restic_id, ""
    if not row.pk or any(getattr(wanted, name) for name in ("address", "key", *ADMISSION)):
        location = _location(row, wanted)
        if not location.key:
            made = "-".join(secrets.token_hex(4) for _ in range(5))
            location = replace(location, key=made)
        _check(location)
        if location.address != row.address:
            _refuse_while_running()
        assert OUTSIDE.repository_open is not None
        row.restic_id = OUTSIDE.repository_open(location)
        row.address, row.sealed = location.address, sealed(location)
    with transaction.atomic():
        if not earlier_id and repository():
            hint = "look at the present settings, and change them"
            raise Refusal("exists", "somebody has set up backups in the meantime", status=409, hint=hint)
        row.save(update_fields=["address", "sealed", "restic_id", "backup_at", *TIMES] if row.pk else None)
        if row.restic_id != earlier_id:
            _history_clear()
            BackupRepository.objects.update(proof_at=None)
    return made


@transaction.atomic
def repository_remove() -> None:
    """Forget the repository with its key. Its files stay where they are."""
    _refuse_while_running()
    _history_clear()
    BackupRepository.objects.all().delete()


def _set_times(row: BackupRepository, wanted: BackupSettingsRequest) -> None:
    before = (row.schedule, row.time_zone) if row.pk else None
    for name in TIMES:
        if (value := getattr(wanted, name)) is not None:
            setattr(row, name, value)
    try:
        row.time_zone = zone_named(row.time_zone or "UTC").key
        row.schedule = Recurrence.parse(row.schedule, row.time_zone).text if row.schedule.strip() else ""
    except Refusal as refusal:
        member = "schedule" if refusal.code == "invalid_schedule" else "time_zone"
        raise invalid(member, refusal.detail, refusal.hint) from None
    if before != (row.schedule, row.time_zone):
        recurrence = recurrence_of(row)
        row.backup_at = recurrence.after(timezone.now()) if recurrence else None


def _location(row: BackupRepository, wanted: BackupSettingsRequest) -> Location:
    """Return the request over the stored settings. The key stays, but no other server gets stored credentials."""
    address = (wanted.address or row.address).strip()
    new = address_of(address)
    stored = location_of(row) if row.pk else Location(address, "")
    if replace(address_of(stored.address), path="") != replace(new, path=""):
        stored = Location(address, stored.key)
    given = {name: value.strip() for name in ("key", *ADMISSION) if (value := getattr(wanted, name))}
    if new.kind is Kind.SFTP and "host_key" in given:
        given["host_key"] = host_key_of(given["host_key"])
    return replace(stored, address=address, **given)


def _check(location: Location) -> None:
    address = location.checked()
    home = settings.DMS_HOME.root.resolve()
    if address.kind is Kind.FOLDER and Path(address.path).resolve().is_relative_to(home):
        raise invalid(
            "address", "the folder is in the site's home, and would be lost with it", "choose another disk"
        )


def _refuse_while_running() -> None:
    if run := open_runs().filter(state=BackupRun.State.RUNNING).first():
        hint = "try again when it has ended"
        raise Refusal("backup_runs", f"a {run.kind} is using the repository", status=409, hint=hint)


def _history_clear() -> None:
    """Delete what is known about the former repository. The next backup learns the snapshots of the new one."""
    Snapshot.objects.all().delete()
    BackupRun.objects.all().delete()
    mended_except(Notice.BACKUP_FAILED, keys=())
