"""Requests and responses of the behaviors that back volumes up and restore them."""

from pydantic import Field

from deployments.browse.rules import PATH_MAX
from deployments.volumes.messages import VolumeInfoRequest
from deployments.volumes.site_messages import NAME_PATTERN
from node.actors.rules.message import Message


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
