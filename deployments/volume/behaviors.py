"""Behaviors of volumes: list them with their sizes, and delete one that no allocation mounts."""

from __future__ import annotations

from pydantic import Field

from capabilities.people.naming import called
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Reason, Refusal, not_found
from deployments.browse.rules import PATH_MAX, FileWork, path_checked
from deployments.exec.services import exec_ask
from deployments.outside import Command
from deployments.volume.selectors import (
    FILES,
    demand_on_volume,
    disk_quota,
    mounted_by,
    mounts_of,
    volumes_visible_to,
)
from node.actors.registry import Call, behavior
from node.actors.rules.message import Message
from node.models import Volume
from node.selectors import node_named
from node.volume.services import volume_delete_ask, volume_gone
from node.wake import wake

TAKE_AWAY = "workers.tasks.execute.disks"
SHOWN = 10


class VolumeListRequest(Message):
    """The volumes to list: those of one node, or of all nodes of the site."""

    node: str = Field("", alias="Node", description="Name, id, peer id or DID of a node; empty: all nodes.")
    offset: int = Field(0, alias="Offset", ge=0)
    limit: int = Field(1_000, alias="Limit", ge=1, le=1_000)


class VolumeItem(Message):
    """A volume with its owner, its size, and the unfinished allocations that mount it."""

    name: str = Field(alias="Name")
    node: str = Field(alias="Node")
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
        alias="LimitBytes", description="The most that it may write in all, also elsewhere."
    )


class VolumeInfoResponse(VolumeItem):
    """A volume with the allocations that mount it, and its owner's quota of disk."""

    mounts: list[VolumeMount] = Field(alias="Mounts")
    quota_used_bytes: int = Field(
        alias="QuotaUsedBytes",
        description="The part of the quota that the owner's deployments and volumes use.",
    )
    quota_bytes: int | None = Field(None, alias="QuotaBytes", description="The quota; null: no limit.")


class VolumeDeleteRequest(VolumeInfoRequest):
    """The volume to delete. Node and owner are needed only if several volumes have that name."""


class VolumeFilesRequest(VolumeInfoRequest):
    """The volume, the path of a file or folder in it, and what to do there."""

    files: FileWork = Field(alias="Files")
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


@behavior("/dms/node/volume/list", request=VolumeListRequest, response=VolumeListResponse)
def volume_list(call: Call, request: VolumeListRequest) -> VolumeListResponse:
    """List the volumes of the caller and their teams, with their sizes. Administrators see those of all people."""
    rows = volumes_visible_to(call.invoker)
    if request.node:
        rows = rows.filter(node=node_named(request.node))
    sizes = list(rows.values_list("used_bytes", flat=True))
    page = list(rows.order_by("-used_bytes", "name", "pk")[request.offset : request.offset + request.limit])
    users = mounted_by(page)
    items = [_item(row, users[row.pk]) for row in page]
    return VolumeListResponse(volumes=items, total=len(sizes), used_bytes=sum(sizes))


@behavior("/dms/node/volume/info", request=VolumeInfoRequest, response=VolumeInfoResponse)
def volume_info(call: Call, request: VolumeInfoRequest) -> VolumeInfoResponse:
    """Show a volume: its size, its last use, its owner's quota, and the allocations that mount it."""
    row = _find(call, request)
    mounts = mounts_of(row)
    used, limit = disk_quota(row.owner)
    return VolumeInfoResponse(
        **_item(row, [mount.allocation_id for mount in mounts]).model_dump(),
        mounts=[
            VolumeMount(
                allocation=mount.allocation_id,
                deployment=mount.deployment_name,
                waits=mount.waits,
                destination=mount.destination,
                read_only=mount.read_only,
                written_bytes=mount.written_bytes,
                limit_bytes=mount.limit_bytes,
            )
            for mount in mounts
        ],
        quota_used_bytes=used,
        quota_bytes=limit,
    )


@behavior("/dms/node/volume/delete", request=VolumeDeleteRequest, response=VolumeDeleteResponse, changes=True)
def volume_delete(call: Call, request: VolumeDeleteRequest) -> VolumeDeleteResponse:
    """Delete a volume with all its files. The request is refused while a deployment mounts it or waits to."""
    row = _find(call, request)
    demand_on_volume(call.invoker, row, call.path)
    users = mounted_by([row])[row.pk]
    if users or not volume_delete_ask(row):
        raise Refusal(
            "volume_mounted",
            f"volume {row.name} is mounted by {', '.join(users[:SHOWN]) or 'an allocation that has just begun'}",
            status=409,
            hint="first shut down the deployment that mounts it, or that waits to",
            reasons=tuple(
                Reason("mounted", f"{name} mounts it", name, hint=f"{DMS} shutdown {name[:8]}")
                for name in users[:SHOWN]
            ),
        )
    if row.node.left_at is None:
        wake(TAKE_AWAY, queue=f"executor.{row.node_id}")
    else:
        volume_gone(row)  # its files are on a machine that has left the site
    return VolumeDeleteResponse(ok=True, name=row.name, node=row.node.name, used_bytes=row.used_bytes)


@behavior(FILES, request=VolumeFilesRequest, response=VolumeFilesResponse, changes=True)
def volume_files(call: Call, request: VolumeFilesRequest) -> VolumeFilesResponse:
    """Work on the files of a volume. The response contains a ticket for a WebSocket that carries them."""
    row = _find(call, request)
    demand_on_volume(call.invoker, row, call.path)
    if call.source == "peer":
        raise Refusal("files_need_login", "files need a login or an API token of this site", status=409)
    session, ticket = exec_ask(
        allocation=None,
        volume=row,
        owner=call.invoker,
        command=Command(files=request.files, argv=(path_checked(request.path),)),
        source=call.source,
        remote_addr=call.remote_addr,
        now=call.now,
    )
    return VolumeFilesResponse(
        ticket=ticket, path=f"/ws/exec/{ticket}/", expires_at=session.expires_at.isoformat()
    )


def _find(call: Call, request: VolumeInfoRequest) -> Volume:
    key = f"{request.owner}/{request.name}" if request.owner else request.name
    rows = volumes_visible_to(call.invoker)
    if request.node:
        rows = rows.filter(node=node_named(request.node))
    found = list(called(rows, call.invoker, key, what="volumes").order_by("pk")[: SHOWN + 1])
    if not found:
        refusal = not_found("volume", request.name)
        refusal.hint = f"{DMS} volume list shows the volumes that you may see"
        raise refusal
    if len(found) > 1:
        places = ", ".join(f"{row.owner or 'nobody'} on {row.node.name}" for row in found[:SHOWN])
        raise Refusal(
            "ambiguous",
            f"several volumes are called {request.name}: those of {places}",
            status=409,
            hint="choose one with --node NAME and --owner NAME",
        )
    return found[0]


def _item(row: Volume, users: list[str]) -> VolumeItem:
    return VolumeItem(
        name=row.name,
        node=row.node.name,
        owner=row.owner.did if row.owner else "",
        owner_name=str(row.owner) if row.owner else "",
        team=getattr(row, "team", None) or "",
        used_bytes=row.used_bytes,
        measured_at=row.measured_at.isoformat() if row.measured_at else None,
        mounted_at=row.mounted_at.isoformat() if row.mounted_at else None,
        created_at=row.created_at.isoformat(),
        mounted_by=users,
    )
