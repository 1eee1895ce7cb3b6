"""Behaviors of the site's backups.

Their paths are not below /dms/node, because operators may hold all of that path, and whoever chooses the repository
can read every key and volume of the site.
"""

from __future__ import annotations

from typing import Final

from django.utils import timezone

from node.actors.registry import Call, behavior
from node.actors.rules.message import Empty
from node.backup.messages import (
    BackupRemoveResponse,
    BackupRunItem,
    BackupSettings,
    BackupSettingsRequest,
    BackupSettingsResponse,
    BackupStatusResponse,
)
from node.backup.models import BackupRepository, BackupRun, Snapshot
from node.backup.runs import Kind, run_request
from node.backup.selectors import SET, last_run, left_behind, recurrence_of, repository, trouble_of
from node.backup.settings import repository_remove, repository_set

STATUS: Final = "/dms/backup/status"
REMOVE: Final = "/dms/backup/remove"
START: Final = "/dms/backup/start"
PROVE: Final = "/dms/backup/prove"
RUNS_SHOWN: Final = 10


def _item(run: BackupRun) -> BackupRunItem:
    return BackupRunItem(
        id=run.pk,
        kind=run.kind,
        state=run.state,
        summary=run.summary,
        faults=run.faults.splitlines(),
        created_at=run.created_at,
        ended_at=run.ended_at,
    )


def _settings(row: BackupRepository) -> BackupSettings:
    recurrence = recurrence_of(row)
    stored = {name: getattr(row, name) for name in BackupSettings.model_fields if name != "words"}
    return BackupSettings(words=recurrence.words if recurrence else "Only on request", **stored)


def _status() -> BackupStatusResponse:
    row, backup, proof = repository(), last_run(Kind.BACKUP), last_run(Kind.PROOF)
    return BackupStatusResponse(
        settings=_settings(row) if row else None,
        trouble=trouble_of(row, timezone.now()),
        saved_at=Snapshot.objects.filter(name="").values_list("created_at", flat=True).first(),
        last_backup=_item(backup) if backup else None,
        last_proof=_item(proof) if proof else None,
        runs=[_item(run) for run in BackupRun.objects.all()[:RUNS_SHOWN]],
    )


@behavior(STATUS, request=Empty, response=BackupStatusResponse)
def backup_status(call: Call, request: Empty) -> BackupStatusResponse:
    """Return the place and the times of the site's backups, the last backup and the last proof."""
    return _status()


@behavior(
    SET,
    request=BackupSettingsRequest,
    response=BackupSettingsResponse,
    changes=True,
    audit="change the settings of the backups",
)
def backup_set(call: Call, request: BackupSettingsRequest) -> BackupSettingsResponse:
    """Set up backups, or change their place, times or keep rules."""
    before, lost = BackupRepository.objects.values_list("restic_id", flat=True).first(), left_behind()
    key = repository_set(request)
    same = BackupRepository.objects.filter(restic_id=before).exists()
    return BackupSettingsResponse(key=key, left_behind="" if same else lost, **dict(_status()))


@behavior(REMOVE, request=Empty, response=BackupRemoveResponse, changes=True, audit="end the backups")
def backup_remove(call: Call, request: Empty) -> BackupRemoveResponse:
    """End the backups: the site forgets the repository and its key. The repository keeps its files."""
    lost = left_behind()
    repository_remove()
    return BackupRemoveResponse(left_behind=lost, **dict(_status()))


@behavior(START, request=Empty, response=BackupRunItem, changes=True, audit="back up the site")
def backup_start(call: Call, request: Empty) -> BackupRunItem:
    """Begin a backup of the site and its volumes, or return the one that has not ended."""
    return _item(run_request(Kind.BACKUP))


@behavior(PROVE, request=Empty, response=BackupRunItem, changes=True, audit="prove the backups")
def backup_prove(call: Call, request: Empty) -> BackupRunItem:
    """Begin a proof, which restores backups into a scratch place and compares them."""
    return _item(run_request(Kind.PROOF))
