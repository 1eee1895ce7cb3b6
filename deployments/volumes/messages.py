"""Requests and responses about volumes, also about those that an orchestrator has at a provider."""

from typing import Annotated, Final

from pydantic import ConfigDict, Field

from deployments.browse.rules import PATH_MAX, CopyWork, FileWork, SyncWork
from node.actors.rules.message import Message
from node.volumes.person_keys import KEY_PATTERN

LIST: Final = "/dms/deployment/volume/list"
DELETE: Final = "/dms/deployment/volume/delete"
FILES: Final = "/dms/deployment/volume/files"
RECEIVE: Final = "/dms/deployment/volume/receive"
KEEP: Final = "/dms/deployment/volume/keep"
AT_ONCE: Final = 500
NAME_PATTERN: Final = r"^[A-Za-z0-9][A-Za-z0-9_.-]{0,127}$"


class StoredListRequest(Message):
    """The part of the list to return."""

    after: int = Field(0, alias="After", ge=0, lt=2**63, description="`Next` of the last response.")


class StoredName(Message):
    """A volume of the calling site."""

    peer: str = Field(alias="Peer", max_length=128, description="Peer id of its node.")
    name: str = Field(
        alias="Name",
        pattern=NAME_PATTERN + r"|^\.copy-[0-9a-f]{32}$",
        description="With the key of its person, if any. A copy that will replace a volume is `.copy-<Key>`.",
    )


class DeleteRequest(StoredName):
    """A volume of the calling site, or the cache of one of its people."""

    name: str = Field(
        alias="Name",
        pattern=NAME_PATTERN + rf"|^\.copy-[0-9a-f]{{32}}$|^\.job-cache\.{KEY_PATTERN}$",
        description="With the key of its person, if any. A copy is `.copy-<Key>`, and a cache `.job-cache`.",
    )


class Deleted(Message):
    """Nobody can mount it any more."""

    model_config = ConfigDict(extra="ignore")

    ok: bool = Field(True, alias="OK")
    used_bytes: int = Field(0, alias="UsedBytes", ge=0, lt=2**62, description="The space that becomes free.")


class StoredVolume(StoredName):
    """A volume with its size. An unnamed one also says what declares it."""

    model_config = ConfigDict(extra="ignore")  # a later release may add members

    name: str = Field(alias="Name", pattern=NAME_PATTERN, description="With the key of its person, if any.")
    used_bytes: int | None = Field(None, alias="UsedBytes", ge=0, lt=2**62, description="Null: not measured.")
    missing: bool = Field(False, alias="Missing", description="Its files are gone.")
    last_allocation: str = Field("", alias="LastAllocation", max_length=255)
    deployment_name: str = Field("", alias="DeploymentName", max_length=200)
    allocation_name: str = Field("", alias="AllocationName", max_length=255)
    destination: str = Field("", alias="Destination", max_length=4_096)


class StoredList(Message):
    """Volumes of the calling site."""

    model_config = ConfigDict(extra="ignore")

    volumes: list[StoredVolume] = Field(alias="Volumes", max_length=AT_ONCE)
    next: int = Field(0, alias="Next", ge=0, lt=2**63, description="Where the list goes on; 0: it ends here.")


class StoredFilesRequest(StoredName):
    """Work on the files of a volume."""

    files: FileWork | CopyWork | SyncWork = Field(alias="Files")
    command: list[Annotated[str, Field(max_length=PATH_MAX)]] = Field(
        alias="Command",
        min_length=1,
        max_length=8,
        description="The path, and the numbers that the work takes.",
    )


class ReceiveRequest(StoredName):
    """A copy to make, under the name of the volume that it becomes. That of an unnamed one says what declares it."""

    name: str = Field(alias="Name", pattern=NAME_PATTERN, description="With the key of its person, if any.")
    key: str = Field(alias="Key", pattern=r"^[0-9a-f]{32}$", description="Names the transfer.")
    size_bytes: int = Field(0, alias="SizeBytes", ge=0, lt=2**62, description="The disk space that it needs.")
    replace: bool = Field(False, alias="Replace", description="The copy may replace a volume of that name.")
    deployment_name: str = Field("", alias="DeploymentName", max_length=200)
    allocation_name: str = Field("", alias="AllocationName", max_length=255)
    destination: str = Field("", alias="Destination", max_length=4_096)
    deployment_key: str = Field(
        "", alias="EnsembleID", max_length=64, description="The deployment that has it next."
    )


class Receiving(Message):
    """The node takes the copy."""

    whole: bool = Field(False, alias="Whole", description="It has already become a volume.")


class VolumeListRequest(Message):
    """The volumes to list: those of one node, or all, also those on other sites."""

    node: str = Field("", alias="Node", description="Name, id, peer id or DID of a node; empty: all nodes.")
    offset: int = Field(0, alias="Offset", ge=0)
    limit: int = Field(1_000, alias="Limit", ge=1, le=1_000)


class Declared(Message):
    """The declaration of an unnamed volume. Its owner's next deployment of that name mounts it again."""

    deployment: str = Field(alias="Deployment", description="Name of the deployments.")
    allocation: str = Field(alias="Allocation")
    path: str = Field(alias="Path")


class VolumeItem(Message):
    """A volume with its owner, its size, and the unfinished allocations that mount it."""

    id: int = Field(alias="ID")
    name: str = Field(alias="Name")
    node: str = Field(alias="Node")
    peer: str = Field("", alias="Peer", description="Peer id of its node, for `peer` in an ensemble.")
    site: str = Field("", alias="Site", description="DID of the site of its node; empty: this one.")
    unnamed: Declared | None = Field(None, alias="Unnamed", description="Null for a volume with a name.")
    missing: bool = Field(False, alias="Missing", description="Its files are gone.")
    half_made: bool = Field(False, alias="HalfMade", description="It is a copy that is not whole yet.")
    disputed: bool = Field(
        False, alias="Disputed", description="Several people used it; an administrator says whose it is."
    )
    owner: str = Field(alias="Owner", description="DID of the owner; empty if this site no longer knows it.")
    owner_name: str = Field("", alias="OwnerName")
    team: str = Field("", alias="Team")
    used_bytes: int = Field(alias="UsedBytes", description="Size at the last measurement.")
    measured_at: str | None = Field(None, alias="MeasuredAt")
    mounted_at: str | None = Field(
        None, alias="MountedAt", description="Time at which an allocation last began to mount it."
    )
    created_at: str = Field(alias="CreatedAt")
    mounted_by: list[str] = Field(
        alias="MountedBy", description="Ids of the allocations that mount it, or wait to."
    )
    later: list[str] = Field(
        default_factory=list,
        alias="Later",
        description="The schedules, arrays and updates that will mount it, in words.",
    )
    stopped: dict[str, str] = Field(
        default_factory=dict,
        alias="Stopped",
        description="The names, by id, of the stopped deployments that mount it when they start again.",
    )
    others: int = Field(
        0, alias="Others", description="The number of further ones, which the caller may not see."
    )


class VolumeListResponse(Message):
    """Volumes, the largest first, with the number and the total size of all."""

    volumes: list[VolumeItem] = Field(alias="Volumes")
    total: int = Field(alias="Total")
    used_bytes: int = Field(alias="UsedBytes")


class VolumeInfoRequest(Message):
    """The volume to show. Node and owner are needed only if several volumes have that name."""

    name: str = Field(alias="Name", min_length=1, max_length=300, description="Its name, or OWNER/NAME.")
    node: str = Field("", alias="Node", description="Name, id, peer id or DID of its node.")
    owner: str = Field("", alias="Owner", max_length=160, description="DID or name of its owner.")
    id: int | None = Field(None, alias="ID", ge=1, lt=2**63, description="Its number in the list.")


class VolumeMount(Message):
    """An unfinished allocation that mounts the volume."""

    allocation: str = Field(alias="Allocation")
    deployment: str = Field(alias="Deployment", description="Name of its deployment.")
    waits: bool = Field(False, alias="Waits", description="It has no place yet, and will mount the volume.")
    destination: str = Field(alias="Destination")
    read_only: bool = Field(alias="ReadOnly")
    written_bytes: int = Field(
        alias="WrittenBytes", description="The growth of the volume by this allocation."
    )
    limit_bytes: int = Field(
        alias="LimitBytes",
        description="The most that it may write in all, also elsewhere; 0: all that its node offers.",
    )


class VolumeInfoResponse(VolumeItem):
    """A volume with the allocations that mount it, and its owner's quota of disk."""

    mounts: list[VolumeMount] = Field(alias="Mounts")
    quota_used_bytes: int = Field(
        alias="QuotaUsedBytes",
        description="The part of the quota that the owner's deployments and volumes use.",
    )
    quota_bytes: int | None = Field(None, alias="QuotaBytes", description="The quota; null: no limit.")


class VolumeCreateRequest(Message):
    """The name of an empty volume, and its place."""

    name: str = Field(alias="Name", pattern=NAME_PATTERN)
    node: str = Field(
        "",
        alias="Node",
        max_length=160,
        description="A node of any site, or another site; empty: the host node.",
    )


class VolumeDeleteRequest(VolumeInfoRequest):
    """The volume to delete. Node and owner are needed only if several volumes have that name."""

    force: bool = Field(
        False, alias="Force", description="Delete it although it belongs to a stopped deployment."
    )


class VolumeFilesRequest(VolumeInfoRequest):
    """The volume, the path of a file or folder in it, and what to do there."""

    files: FileWork | SyncWork = Field(alias="Files")
    path: str = Field("/", alias="Path", max_length=PATH_MAX)


class VolumeFilesResponse(Message):
    """`Ticket` lets the caller open the WebSocket at `Path` once, until `ExpiresAt`."""

    ticket: str = Field(alias="Ticket")
    path: str = Field(alias="Path")
    expires_at: str = Field(alias="ExpiresAt", description="RFC 3339.")


class VolumeDeleteResponse(Message):
    """`OK` means that nobody can mount the volume any more. Its files are deleted in the background."""

    ok: bool = Field(alias="OK")
    name: str = Field(alias="Name")
    node: str = Field(alias="Node")
    used_bytes: int = Field(alias="UsedBytes")
    keeps_results: bool | None = Field(
        None, alias="KeepsResults", description="The volume stays with its results. Only unused uploads go."
    )


class VolumeAssignRequest(Message):
    """A volume on another site from the time when all people of this site had the same ones there, and its owner."""

    name: str = Field(alias="Name", pattern=NAME_PATTERN)
    node: str = Field("", alias="Node", description="Name or peer id of its node.")
    id: int | None = Field(None, alias="ID", ge=1, lt=2**63, description="Its number in the list.")
    to: str = Field(alias="To", min_length=1, max_length=160, description="Name or DID of the person.")
    new_name: str | None = Field(None, alias="As", pattern=NAME_PATTERN, description="Its name from now on.")
