"""Sets up the site's backups, changes their times, and ends them."""

import secrets
from dataclasses import replace
from pathlib import Path
from typing import Final

from django.conf import settings
from django.db import transaction
from django.utils import timezone

from capabilities.rules.refusal import Refusal
from node.backups.messages import BackupSettingsRequest
from node.backups.models import BackupRepository, BackupRun, Snapshot
from node.backups.rules.location import (
    RepositoryKind,
    RepositoryLocation,
    build_backup_setting_refusal,
    parse_repository_address,
    parse_ssh_host_key,
)
from node.backups.selectors import (
    find_backup_repository,
    list_unfinished_backup_runs,
    parse_backup_schedule,
    unseal_repository_location,
)
from node.backups.services import seal_repository_location
from node.notices.rules.kinds import Kind as Notice
from node.notices.services import mark_causes_resolved_except
from node.outside import OUTSIDE
from node.periodic.rules import Recurrence, parse_time_zone

NIGHTLY: Final = "0 3 * * *"
CREDENTIAL_FIELDS: Final = ("access_key", "secret_key", "region", "ssh_key", "host_key")
SCHEDULE_FIELDS: Final = ("schedule", "time_zone", "keep_daily", "keep_weekly", "keep_monthly")


def configure_backup_repository(request: BackupSettingsRequest) -> str:
    """Store all that the request names or, after a fault, nothing. Return the key if the site has made one.

    A new address or credential is tried first, and an address without a repository gets one.
    """
    row = find_backup_repository() or BackupRepository(schedule=NIGHTLY)
    _apply_schedule_fields(row, request)
    earlier_id, generated_key = row.restic_id, ""
    if not row.pk or any(getattr(request, name) for name in ("address", "key", *CREDENTIAL_FIELDS)):
        location = _merge_location(row, request)
        if not location.key:
            generated_key = "-".join(secrets.token_hex(4) for _ in range(5))
            location = replace(location, key=generated_key)
        _validate_location(location)
        if location.address != row.address:
            _refuse_while_running()
        assert OUTSIDE.repository_open is not None
        row.restic_id = OUTSIDE.repository_open(location)
        row.address, row.sealed = location.address, seal_repository_location(location)
    with transaction.atomic():
        if not earlier_id and find_backup_repository():
            hint = "look at the present settings, and change them"
            raise Refusal("exists", "somebody has set up backups in the meantime", status=409, hint=hint)
        row.save(
            update_fields=["address", "sealed", "restic_id", "backup_at", *SCHEDULE_FIELDS]
            if row.pk
            else None
        )
        if row.restic_id != earlier_id:
            _clear_history()
            BackupRepository.objects.update(proof_at=None)
    return generated_key


@transaction.atomic
def forget_backup_repository() -> None:
    """Forget the repository with its key. Its files stay where they are."""
    _refuse_while_running()
    _clear_history()
    BackupRepository.objects.all().delete()


def _apply_schedule_fields(row: BackupRepository, request: BackupSettingsRequest) -> None:
    before = (row.schedule, row.time_zone) if row.pk else None
    for name in SCHEDULE_FIELDS:
        if (value := getattr(request, name)) is not None:
            setattr(row, name, value)
    try:
        row.time_zone = parse_time_zone(row.time_zone or "UTC").key
        row.schedule = Recurrence.parse(row.schedule, row.time_zone).text if row.schedule.strip() else ""
    except Refusal as refusal:
        field = "schedule" if refusal.code == "invalid_schedule" else "time_zone"
        raise build_backup_setting_refusal(field, refusal.detail, refusal.hint) from None
    if before != (row.schedule, row.time_zone):
        recurrence = parse_backup_schedule(row)
        row.backup_at = recurrence.compute_next_due(timezone.now()) if recurrence else None


def _merge_location(row: BackupRepository, request: BackupSettingsRequest) -> RepositoryLocation:
    """Return the request over the stored settings. The key stays, but no other server gets stored credentials."""
    address = (request.address or row.address).strip()
    new = parse_repository_address(address)
    stored = unseal_repository_location(row) if row.pk else RepositoryLocation(address, "")
    if replace(parse_repository_address(stored.address), path="") != replace(new, path=""):
        stored = RepositoryLocation(address, stored.key)
    overrides = {
        name: value.strip() for name in ("key", *CREDENTIAL_FIELDS) if (value := getattr(request, name))
    }
    if new.kind is RepositoryKind.SFTP and "host_key" in overrides:
        overrides["host_key"] = parse_ssh_host_key(overrides["host_key"])
    return replace(stored, address=address, **overrides)


def _validate_location(location: RepositoryLocation) -> None:
    address = location.validate()
    home = settings.DMS_HOME.root.resolve()
    if address.kind is RepositoryKind.FOLDER and Path(address.path).resolve().is_relative_to(home):
        raise build_backup_setting_refusal(
            "address", "the folder is in the site's home, and would be lost with it", "choose another disk"
        )


def _refuse_while_running() -> None:
    if run := list_unfinished_backup_runs().filter(state=BackupRun.State.RUNNING).first():
        hint = "try again when it has ended"
        raise Refusal("backup_runs", f"a {run.kind} is using the repository", status=409, hint=hint)


def _clear_history() -> None:
    """Delete what is known about the former repository. The next backup learns the snapshots of the new one."""
    Snapshot.objects.all().delete()
    BackupRun.objects.all().delete()
    mark_causes_resolved_except(Notice.BACKUP_FAILED, keys=())
