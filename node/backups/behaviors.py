"""Behaviors of the site's backups.

Their paths are not below /dms/node, because operators may hold all of that path, and whoever chooses the repository
can read every key and volume of the site.
"""

from typing import Final

from django.utils import timezone

from node.actors.registry import Call, behavior
from node.actors.rules.message import Empty
from node.backups.messages import (
    BackupRemoveResponse,
    BackupRunItem,
    BackupSettings,
    BackupSettingsRequest,
    BackupSettingsResponse,
    BackupStatusResponse,
)
from node.backups.models import BackupRepository, BackupRun, Snapshot
from node.backups.selectors import (
    SET,
    describe_abandoned_backups,
    describe_backup_problem,
    find_backup_repository,
    find_last_backup_run,
    parse_backup_schedule,
)
from node.backups.services import (
    Kind,
    configure_backup_repository,
    forget_backup_repository,
    request_backup_run,
)

STATUS: Final = "/dms/backup/status"
REMOVE: Final = "/dms/backup/remove"
START: Final = "/dms/backup/start"
PROVE: Final = "/dms/backup/prove"
RUNS_SHOWN: Final = 10


def _build_run_item(run: BackupRun) -> BackupRunItem:
    return BackupRunItem(
        id=run.pk,
        kind=run.kind,
        state=run.state,
        summary=run.summary,
        faults=run.faults.splitlines(),
        created_at=run.created_at,
        ended_at=run.ended_at,
    )


def _build_settings_message(row: BackupRepository) -> BackupSettings:
    recurrence = parse_backup_schedule(row)
    stored = {name: getattr(row, name) for name in BackupSettings.model_fields if name != "words"}
    return BackupSettings(words=recurrence.words if recurrence else "Only on request", **stored)


def _build_status_response() -> BackupStatusResponse:
    row, backup, verification = (
        find_backup_repository(),
        find_last_backup_run(Kind.BACKUP),
        find_last_backup_run(Kind.PROOF),
    )
    return BackupStatusResponse(
        settings=_build_settings_message(row) if row else None,
        trouble=describe_backup_problem(row, timezone.now()),
        saved_at=Snapshot.objects.filter(name="").values_list("created_at", flat=True).first(),
        last_backup=_build_run_item(backup) if backup else None,
        last_proof=_build_run_item(verification) if verification else None,
        runs=[_build_run_item(run) for run in BackupRun.objects.all()[:RUNS_SHOWN]],
    )


@behavior(STATUS, request=Empty, response=BackupStatusResponse)
def backup_status(call: Call, request: Empty) -> BackupStatusResponse:
    """Return the place and the times of the site's backups, the last backup and the last restore test."""
    return _build_status_response()


@behavior(
    SET,
    request=BackupSettingsRequest,
    response=BackupSettingsResponse,
    changes=True,
    audit="change the settings of the backups",
)
def backup_set(call: Call, request: BackupSettingsRequest) -> BackupSettingsResponse:
    """Set up backups, or change their place, times or keep rules."""
    before, lost = (
        BackupRepository.objects.values_list("restic_id", flat=True).first(),
        describe_abandoned_backups(),
    )
    key = configure_backup_repository(request)
    same = BackupRepository.objects.filter(restic_id=before).exists()
    return BackupSettingsResponse(key=key, left_behind="" if same else lost, **dict(_build_status_response()))


@behavior(REMOVE, request=Empty, response=BackupRemoveResponse, changes=True, audit="end the backups")
def backup_remove(call: Call, request: Empty) -> BackupRemoveResponse:
    """End the backups: the site forgets the repository and its key. The repository keeps its files."""
    lost = describe_abandoned_backups()
    forget_backup_repository()
    return BackupRemoveResponse(left_behind=lost, **dict(_build_status_response()))


@behavior(START, request=Empty, response=BackupRunItem, changes=True, audit="back up the site")
def backup_start(call: Call, request: Empty) -> BackupRunItem:
    """Begin a backup of the site and its volumes, or return the one that has not ended."""
    return _build_run_item(request_backup_run(Kind.BACKUP))


@behavior(PROVE, request=Empty, response=BackupRunItem, changes=True, audit="prove the backups")
def backup_prove(call: Call, request: Empty) -> BackupRunItem:
    """Begin a restore test, which restores backups into a temporary folder and compares them."""
    return _build_run_item(request_backup_run(Kind.PROOF))
