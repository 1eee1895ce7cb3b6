"""Requests and responses about the volumes that an orchestrator has at a provider."""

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
