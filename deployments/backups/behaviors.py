"""Behaviors that back a volume up, list its backups and their files, and restore one.

A capability includes the paths below it. So whoever may list volumes may list their own backups, and reads no file.
"""

from typing import Final

from pydantic import Field

from capabilities.people.naming import require_owner_in_name
from capabilities.rules.refusal import Refusal
from capabilities.services import can_see_all_deployments
from deployments.backups import selectors, services
from deployments.browse.rules import PATH_MAX
from deployments.models import VolumeBackup
from deployments.selectors import deployment_get
from deployments.transfers.behaviors import build_copy_item
from deployments.transfers.messages import CopyItem
from deployments.volumes.behaviors import resolve_requested_volume
from deployments.volumes.messages import NAME_PATTERN, VolumeInfoRequest
from deployments.worker_interfaces import WORKER_INTERFACES
from node.actors.registry import Call, behavior
from node.actors.rules.message import Message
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


class VolumeBackupState(Message):
    """How the backups of a volume stand."""

    id: int = Field(alias="ID", description="Id of the volume.")
    name: str = Field(alias="Name")
    saving: bool = Field(alias="Saving", description="A backup that somebody has asked for has not ended.")
    fault: str = Field(alias="Fault", description="Why its last backup has failed.")
    left_out_by: str = Field(alias="LeftOutBy", description="Its owner or a service, if one leaves it out.")
    impossible: str = Field(alias="Impossible", description="Why it can have no backup.")
    newest: int | None = Field(None, alias="Newest", description="The number of its newest backup.")
    incomplete: str | None = Field(None, alias="Incomplete", description="Why that one is incomplete.")


class VolumeBackupStates(Message):
    """The volumes that are being saved."""

    volumes: list[VolumeBackupState] = Field(alias="Volumes")


class DeploymentBackupRequest(Message):
    """The deployment whose volumes are saved before a change."""

    id: str = Field(alias="Deployment", description="Its id or name.")


class VolumeLeaveOutRequest(VolumeInfoRequest):
    """A volume, and whether the site's backups leave it out."""

    left_out: bool = Field(True, alias="LeftOut")


class VolumeBackupsRequest(Message):
    """The backups to list."""

    name: str = Field(
        "", alias="Name", max_length=400, description="Only those of this volume: NAME or OWNER/NAME."
    )
    offset: int = Field(0, alias="Offset", ge=0, lt=2**31)
    limit: int = Field(100, alias="Limit", ge=1, le=1_000)


class VolumeBackupItem(Message):
    """The files of a volume at one time."""

    id: int = Field(alias="ID")
    name: str = Field(alias="Name", description="Name of the volume, which may be deleted by now.")
    node: str = Field(alias="Node", description="Empty if the site no longer knows it.")
    owner_name: str = Field(alias="OwnerName")
    reason: str = Field(alias="Reason", description="schedule, request or change.")
    size_bytes: int | None = Field(None, alias="SizeBytes")
    created_at: str = Field(alias="CreatedAt")
    incomplete: str | None = Field(None, alias="Incomplete", description="Why it is incomplete.")


class VolumeBackupsResponse(Message):
    """Backups, the newest first, with the number of all."""

    backups: list[VolumeBackupItem] = Field(alias="Backups")
    total: int = Field(alias="Total")


class BackupFilesRequest(Message):
    """A folder in a backup."""

    id: int = Field(alias="Backup", ge=1, lt=2**63, description="The number of the backup.")
    path: str = Field("/", alias="Path", max_length=PATH_MAX)
    offset: int = Field(0, alias="Offset", ge=0, lt=2**31)
    limit: int = Field(200, alias="Limit", ge=1, le=1_000)


class BackupFile(Message):
    """A name in a folder of a backup."""

    path: str = Field(alias="Path")
    type: str = Field(alias="Type", description="file, dir, symlink or the like.")
    size_bytes: int = Field(alias="SizeBytes")
    modified_at: str = Field(alias="ModifiedAt")


class BackupFilesResponse(Message):
    """The names in a folder of a backup, folders first, with the number of all."""

    files: list[BackupFile] = Field(alias="Files")
    total: int = Field(alias="Total")


class VolumeRestoreRequest(Message):
    """A backup, or one file of it, and where it goes. Default: where its volume is, or was last."""

    id: int = Field(alias="Backup", ge=1, lt=2**63, description="The number of the backup.")
    name: str = Field(
        "",
        alias="Name",
        max_length=400,
        description="The name by which the backup was found. A bare name replaces only the caller's own data.",
    )
    to: str = Field("", alias="To", max_length=160, description="A node of any site, or another site.")
    new_name: str | None = Field(
        None, alias="As", pattern=NAME_PATTERN, description="The volume that gets it."
    )
    path: str = Field(
        "", alias="File", max_length=PATH_MAX, description="The path of one file in the volume."
    )
    new_path: str = Field(
        "", alias="FileAs", max_length=PATH_MAX, description="Restore the file under this path."
    )
    replace: bool = Field(
        False,
        alias="Replace",
        description="It replaces the volume or file of its name, unless that is written.",
    )


@behavior(
    SAVE,
    request=VolumeInfoRequest,
    response=VolumeBackupState,
    changes=True,
    audit="back up the volume {Name:volume}",
)
def volume_backup(call: Call, request: VolumeInfoRequest) -> VolumeBackupState:
    """Begin a backup of a volume into the site's repository."""
    volume = _require_own_volume(call, request)
    services.request_volume_backups([volume], reason=Snapshot.Reason.REQUEST, now=call.now)
    return build_backup_state(volume)


@behavior(
    f"{SAVE}/deployment",
    request=DeploymentBackupRequest,
    response=VolumeBackupStates,
    changes=True,
    audit="back up the volumes of {Deployment:deployment}",
)
def deployment_backup(call: Call, request: DeploymentBackupRequest) -> VolumeBackupStates:
    """Begin a backup of the volumes to which a deployment writes, except those that are left out."""
    deployment = deployment_get(call.invoker, request.id, to=call.path)
    written = selectors.list_written_volumes(list(deployment.allocations.all()))
    volumes = [row for row in written if not selectors.find_backup_excluder(row)]
    services.request_volume_backups(volumes, reason=Snapshot.Reason.CHANGE, now=call.now)
    return VolumeBackupStates(volumes=[build_backup_state(row) for row in volumes])


@behavior(
    CHOOSE,
    request=VolumeLeaveOutRequest,
    response=VolumeBackupState,
    changes=True,
    audit="choose whether the site's backups have the volume {Name:volume}",
)
def volume_backup_choose(call: Call, request: VolumeLeaveOutRequest) -> VolumeBackupState:
    """Leave a volume out of the site's backups, or take it in again."""
    volume = _require_own_volume(call, request)
    services.set_backup_exclusion(volume, left_out=request.left_out)
    return build_backup_state(volume)


@behavior(STATE, request=VolumeInfoRequest, response=VolumeBackupState)
def volume_backup_state(call: Call, request: VolumeInfoRequest) -> VolumeBackupState:
    """Say whether a volume is being backed up, how its last backup went, and whether it is left out."""
    # An operator who applies a version with a backup waits for its end.
    return build_backup_state(
        resolve_requested_volume(call, request)
        if can_see_all_deployments(call.invoker)
        else _require_own_volume(call, request)
    )


@behavior(LIST, request=VolumeBackupsRequest, response=VolumeBackupsResponse)
def volume_backups(call: Call, request: VolumeBackupsRequest) -> VolumeBackupsResponse:
    """List the backups of the caller's volumes, also of deleted ones. Administrators see those of all people."""
    caller = call.invoker
    rows = (
        selectors.list_snapshots_by_name(caller, request.name)
        if request.name
        else selectors.snapshots_visible_to(caller)
    )
    items = [
        VolumeBackupItem(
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
    return VolumeBackupsResponse(backups=items, total=rows.count())


@behavior(FILES, request=BackupFilesRequest, response=BackupFilesResponse)
def backup_files(call: Call, request: BackupFilesRequest) -> BackupFilesResponse:
    """List a folder in a backup of a volume."""
    snapshot = selectors.require_snapshot(call.invoker, request.id)
    if WORKER_INTERFACES.backed_up is None:
        raise Refusal("exec_unavailable", "this process cannot read backups", status=503)
    entries = WORKER_INTERFACES.backed_up(
        snapshot, services.normalize_snapshot_path(request.path), call.invoker.pk
    )
    entries.sort(key=lambda entry: (entry.type != "dir", entry.path.casefold()))
    files = [
        BackupFile(
            path=entry.path, type=entry.type, size_bytes=entry.size, modified_at=entry.modified_at.isoformat()
        )
        for entry in entries[request.offset : request.offset + request.limit]
    ]
    return BackupFilesResponse(files=files, total=len(entries))


@behavior(
    RESTORE,
    request=VolumeRestoreRequest,
    response=CopyItem,
    changes=True,
    audit="restore [{File} from ]backup {Backup} of a volume[ as {As}][ on {To}]",
)
def volume_restore(call: Call, request: VolumeRestoreRequest) -> CopyItem:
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


def build_backup_state(volume: Volume) -> VolumeBackupState:
    """Return how the backups of a volume stand."""
    row = VolumeBackup.objects.filter(volume=volume).first() or VolumeBackup()
    newest = Snapshot.objects.filter(selectors.build_snapshot_filter(volume)).first()
    return VolumeBackupState(
        id=volume.pk,
        name=volume.name,
        saving=row.asked_at is not None,
        fault=row.fault,
        left_out_by=selectors.find_backup_excluder(volume),
        impossible=selectors.explain_backup_blocker(volume),
        newest=newest.pk if newest else None,
        incomplete=newest.incomplete if newest and newest.incomplete else None,
    )
