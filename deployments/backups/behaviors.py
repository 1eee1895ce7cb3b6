"""Behaviors that back a volume up, list its backups and their files, and restore one.

A capability includes the paths below it. So whoever may list volumes may list their own backups, and reads no file.
"""

from typing import Final

from capabilities.people.naming import require_owner_in_name
from capabilities.rules.refusal import Refusal
from capabilities.services import can_see_all_deployments
from deployments.backups import messages, selectors, services
from deployments.models import VolumeBackup
from deployments.selectors import deployment_get
from deployments.transfers.behaviors import build_copy_item
from deployments.transfers.messages import CopyItem
from deployments.volumes.behaviors import resolve_requested_volume
from deployments.volumes.messages import VolumeInfoRequest
from deployments.worker_interfaces import WORKER_INTERFACES
from node.actors.registry import Call, behavior
from node.backups.models import Snapshot
from node.backups.selectors import can_manage_volume_backups
from node.models import Volume
from node.peers.services.remote_nodes import resolve_any_site_node

SAVE: Final = "/dms/node/volume/backup"
CHOOSE: Final = f"{SAVE}/choose"
LIST: Final = "/dms/node/volume/list/backups"
STATE: Final = "/dms/node/volume/info/backup"
RESTORE: Final = "/dms/node/volume/restore"
FILES: Final = f"{RESTORE}/files"


@behavior(
    SAVE,
    request=VolumeInfoRequest,
    response=messages.VolumeBackupState,
    changes=True,
    audit="back up the volume {Name:volume}",
)
def volume_backup(call: Call, request: VolumeInfoRequest) -> messages.VolumeBackupState:
    """Begin a backup of a volume into the site's repository."""
    volume = _require_own_volume(call, request)
    services.request_volume_backups([volume], reason=Snapshot.Reason.REQUEST, now=call.now)
    return build_backup_state(volume)


@behavior(
    f"{SAVE}/deployment",
    request=messages.DeploymentBackupRequest,
    response=messages.VolumeBackupStates,
    changes=True,
    audit="back up the volumes of {Deployment:deployment}",
)
def deployment_backup(call: Call, request: messages.DeploymentBackupRequest) -> messages.VolumeBackupStates:
    """Begin a backup of the volumes to which a deployment writes, except those that are left out."""
    deployment = deployment_get(call.invoker, request.id, to=call.path)
    written = selectors.list_written_volumes(list(deployment.allocations.all()))
    volumes = [row for row in written if not selectors.find_backup_excluder(row)]
    services.request_volume_backups(volumes, reason=Snapshot.Reason.CHANGE, now=call.now)
    return messages.VolumeBackupStates(volumes=[build_backup_state(row) for row in volumes])


@behavior(
    CHOOSE,
    request=messages.VolumeLeaveOutRequest,
    response=messages.VolumeBackupState,
    changes=True,
    audit="choose whether the site's backups have the volume {Name:volume}",
)
def volume_backup_choose(call: Call, request: messages.VolumeLeaveOutRequest) -> messages.VolumeBackupState:
    """Leave a volume out of the site's backups, or take it in again."""
    volume = _require_own_volume(call, request)
    services.set_backup_exclusion(volume, left_out=request.left_out)
    return build_backup_state(volume)


@behavior(STATE, request=VolumeInfoRequest, response=messages.VolumeBackupState)
def volume_backup_state(call: Call, request: VolumeInfoRequest) -> messages.VolumeBackupState:
    """Say whether a volume is being backed up, how its last backup went, and whether it is left out."""
    # An operator who applies a version with a backup waits for its end.
    return build_backup_state(
        resolve_requested_volume(call, request)
        if can_see_all_deployments(call.invoker)
        else _require_own_volume(call, request)
    )


@behavior(LIST, request=messages.VolumeBackupsRequest, response=messages.VolumeBackupsResponse)
def volume_backups(call: Call, request: messages.VolumeBackupsRequest) -> messages.VolumeBackupsResponse:
    """List the backups of the caller's volumes, also of deleted ones. Administrators see those of all people."""
    caller = call.invoker
    rows = (
        selectors.list_snapshots_by_name(caller, request.name)
        if request.name
        else selectors.snapshots_visible_to(caller)
    )
    items = [
        messages.VolumeBackupItem(
            id=row.pk,
            name=row.name,
            node=row.node.name if row.node else "",
            owner_name=str(row.owner or ""),
            reason=row.reason,
            size_bytes=row.size_bytes,
            created_at=row.created_at.isoformat(),
            incomplete=row.incomplete or None,
        )
        for row in rows[request.offset : request.offset + request.limit]
    ]
    return messages.VolumeBackupsResponse(backups=items, total=rows.count())


@behavior(FILES, request=messages.BackupFilesRequest, response=messages.BackupFilesResponse)
def backup_files(call: Call, request: messages.BackupFilesRequest) -> messages.BackupFilesResponse:
    """List a folder in a backup of a volume."""
    snapshot = selectors.require_snapshot(call.invoker, request.id)
    if WORKER_INTERFACES.backed_up is None:
        raise Refusal("exec_unavailable", "this process cannot read backups", status=503)
    entries = WORKER_INTERFACES.backed_up(
        snapshot, services.normalize_snapshot_path(request.path), call.invoker.pk
    )
    entries.sort(key=lambda entry: (entry.type != "dir", entry.path.casefold()))
    files = [
        messages.BackupFile(
            path=entry.path, type=entry.type, size_bytes=entry.size, modified_at=entry.modified_at.isoformat()
        )
        for entry in entries[request.offset : request.offset + request.limit]
    ]
    return messages.BackupFilesResponse(files=files, total=len(entries))


@behavior(
    RESTORE,
    request=messages.VolumeRestoreRequest,
    response=CopyItem,
    changes=True,
    audit="restore [{File} from ]backup {Backup} of a volume[ as {As}][ on {To}]",
)
def volume_restore(call: Call, request: messages.VolumeRestoreRequest) -> CopyItem:
    """Begin to restore a volume, or one file, from a backup. It goes on as a copy, and arrives whole or not at all."""
    if request.new_path and not request.path:
        raise Refusal(
            "invalid_request", "FileAs: no file is named", hint="name one with File, or leave FileAs out"
        )
    snapshot = selectors.require_snapshot(call.invoker, request.id)
    if request.replace:
        require_owner_in_name(call.invoker, request.name, snapshot.owner, snapshot.name)
    transfer = services.start_volume_restore(
        snapshot,
        target=resolve_any_site_node(request.to) if request.to else None,
        name=request.new_name or "",
        replace=request.replace,
        path=request.path,
        new_path=request.new_path,
    )
    return build_copy_item(transfer)


def _require_own_volume(call: Call, request: VolumeInfoRequest) -> Volume:
    volume = resolve_requested_volume(call, request)
    if not can_manage_volume_backups(call.invoker, volume):
        text = f"only {volume.owner} and administrators deal with the backups of the volume {volume.name}"
        raise Refusal("not_authorized", text, status=403, capability=call.path)
    return volume


def build_backup_state(volume: Volume) -> messages.VolumeBackupState:
    """Return how the backups of a volume stand."""
    row = VolumeBackup.objects.filter(volume=volume).first() or VolumeBackup()
    newest = Snapshot.objects.filter(selectors.build_snapshot_filter(volume)).first()
    return messages.VolumeBackupState(
        id=volume.pk,
        name=volume.name,
        saving=row.asked_at is not None,
        fault=row.fault,
        left_out_by=selectors.find_backup_excluder(volume),
        impossible=selectors.explain_backup_blocker(volume),
        newest=newest.pk if newest else None,
        incomplete=newest.incomplete if newest and newest.incomplete else None,
    )
