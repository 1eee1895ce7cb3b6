"""Behaviors of container images: list them, pull one in advance, and delete one that nothing uses."""

import re

from django.db.models import QuerySet, Sum
from pydantic import Field

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Reason, Refusal, not_found
from deployments.images.selectors import (
    collect_image_references,
    images_visible_to,
    require_image_permission,
)
from deployments.rules.sharing import Level
from deployments.rules.storage_consumers import StorageConsumers
from node.actors.registry import Call, behavior
from node.actors.rules.message import Message
from node.images.rules import resolve_image_ids
from node.images.services import request_image_deletion, request_image_pull
from node.machines.services.ledger import IMAGES
from node.machines.services.onboarding import require_onboarded
from node.models import Image
from node.selectors import node_named
from node.wake import enqueue_on_commit, format_node_queue

SHOWN = 10
# The parts of an image's name: https://github.com/distribution/reference
REFERENCE = re.compile(
    r"([A-Za-z0-9][A-Za-z0-9.-]*(:\d+)?/)?[a-z0-9]+([._/-]+[a-z0-9]+)*(:\w[\w.-]{0,127})?(@sha256:[0-9a-f]{64})?"
)

NODE = "Name, id, peer id or DID of a node"


class ImageListRequest(Message):
    """The images to list: those of one node, or of all nodes of the site."""

    node: str = Field("", alias="Node", description=f"{NODE}; empty: all nodes.")
    search: str = Field("", alias="Search", max_length=255, description="A part of the name.")
    offset: int = Field(0, alias="Offset", ge=0)
    limit: int = Field(1_000, alias="Limit", ge=1, le=1_000)


class ImageItem(Message):
    """An image on a node. `State` is `here`; `pulling` and `failed` describe the pull of an image."""

    id: str = Field(alias="ID", description="The engine's id of the image; empty before it is there.")
    name: str = Field(alias="Name")
    names: list[str] = Field(alias="Names")
    node: str = Field(alias="Node")
    state: str = Field(alias="State")
    progress: str = Field("", alias="Progress", description="The progress of a pull, or why it failed.")
    size_bytes: int = Field(alias="SizeBytes", description="With the layers that other images share.")
    counted_bytes: int = Field(
        alias="CountedBytes",
        description="The part that counts for the node's disk; shared layers count once.",
    )
    brought: bool = Field(
        alias="Brought", description="This site has pulled it. The site never deletes other images."
    )
    owner: str = Field(alias="Owner", description="DID of the person for whom the site pulled it.")
    owner_name: str = Field(alias="OwnerName")
    team: str = Field("", alias="Team")
    created_at: str = Field(alias="CreatedAt", description="When the site pulled or found it.")
    used_at: str = Field(alias="UsedAt", description="When a container last used it.")
    allocations: list[str] = Field(alias="Allocations", description="Ids of the allocations that use it.")
    containers: list[str] = Field(
        alias="Containers", description="Other containers that use it; only administrators see them."
    )
    later: list[str] = Field(
        default_factory=list,
        alias="Later",
        description="The schedules and arrays that will use it, in words.",
    )
    others: int = Field(alias="Others", description="Number of users that the caller may not see.")


class ImageListResponse(Message):
    """Images, the largest first, with the number and the counted size of all."""

    images: list[ImageItem] = Field(alias="Images")
    total: int = Field(alias="Total")
    counted_bytes: int = Field(alias="CountedBytes")


class ImagePullRequest(Message):
    """The image to pull, and the node that needs it."""

    name: str = Field(alias="Name", min_length=1, max_length=512)
    node: str = Field("", alias="Node", description=f"{NODE}; empty: the node that is asked.")


class ImagePullResponse(Message):
    """`OK` means that the node will pull the image; `/dms/node/image/list` shows the progress."""

    ok: bool = Field(alias="OK")
    name: str = Field(alias="Name")
    node: str = Field(alias="Node")


class ImageDeleteRequest(Message):
    """The image to delete: one of its names, or the first 12 or more digits of its id."""

    name: str = Field(alias="Name", min_length=1, max_length=512)
    node: str = Field("", alias="Node", description=f"{NODE}, if several nodes have the image.")


class ImageDeleteResponse(Message):
    """`OK` means that the node deletes the image in a moment, unless somebody starts to use it."""

    ok: bool = Field(alias="OK")
    name: str = Field(alias="Name")
    node: str = Field(alias="Node")
    size_bytes: int = Field(alias="SizeBytes")


@behavior("/dms/node/image/list", request=ImageListRequest, response=ImageListResponse)
def image_list(call: Call, request: ImageListRequest) -> ImageListResponse:
    """List the images that the site pulled for the caller and their teams. Administrators see all images."""
    rows = images_visible_to(call.invoker)
    if request.node:
        rows = rows.filter(node=node_named(request.node))
    if request.search:
        rows = rows.filter(label__icontains=request.search)
    page = list(rows.order_by("-size_bytes", "label", "pk")[request.offset : request.offset + request.limit])
    users = collect_image_references(page, call.invoker)
    return ImageListResponse(
        images=[build_image_item(row, users[row.pk]) for row in page],
        total=rows.count(),
        counted_bytes=rows.order_by().aggregate(sum=Sum("counted_bytes"))["sum"] or 0,
    )


@behavior(
    "/dms/node/image/pull",
    request=ImagePullRequest,
    response=ImagePullResponse,
    changes=True,
    audit="pull the image {Name}",
)
def image_pull(call: Call, request: ImagePullRequest) -> ImagePullResponse:
    """Pull an image on a node in advance, so that deployments start at once. The node pulls it in the background."""
    name = request.name.strip()
    if not REFERENCE.fullmatch(name):
        raise Refusal(
            "invalid_request",
            f"{name[:200]!r} is not the name of an image",
            hint="write it as for docker pull, such as postgres:17 or registry.example.org/team/tool:1.2",
        )
    node = node_named(request.node) if request.node else call.node
    require_onboarded(node)
    row = request_image_pull(node, call.invoker, name)
    enqueue_on_commit(IMAGES, queue=format_node_queue(node.pk))
    return ImagePullResponse(ok=True, name=row.wanted, node=node.name)


@behavior(
    "/dms/node/image/delete",
    request=ImageDeleteRequest,
    response=ImageDeleteResponse,
    changes=True,
    audit="delete the image {Name}",
    share=Level.MANAGE,
)
def image_delete(call: Call, request: ImageDeleteRequest) -> ImageDeleteResponse:
    """Delete an image that the site has pulled, or cancel its pull. The request is refused while something uses it."""
    rows = images_visible_to(call.invoker)
    if request.node:
        rows = rows.filter(node=node_named(request.node))
    row = _require_image(rows, request.name.strip())
    require_image_permission(call.invoker, row, call.path)
    if users := collect_image_references([row], call.invoker)[row.pk]:
        raise _build_in_use_refusal(row, users)
    request_image_deletion(row)
    enqueue_on_commit(IMAGES, queue=format_node_queue(row.node_id))
    return ImageDeleteResponse(ok=True, name=str(row), node=row.node.name, size_bytes=row.size_bytes)


def _require_image(rows: QuerySet[Image], name: str) -> Image:
    present = list(rows.exclude(image_id=""))
    keys = resolve_image_ids([name], {row.image_id: row.names for row in present})
    matches = [row for row in present if row.image_id in keys] or list(rows.filter(image_id="", wanted=name))
    if not matches:
        refusal = not_found("image", name)
        refusal.hint = f"{DMS} machines image list shows the images that you may see"
        raise refusal
    if len(matches) > 1:
        places = ", ".join(row.node.name for row in matches[:SHOWN])
        raise Refusal(
            "ambiguous",
            f"{len(matches)} nodes have {name}: {places}",
            status=409,
            hint="choose one with --node NAME",
        )
    return matches[0]


def _build_in_use_refusal(row: Image, users: StorageConsumers) -> Refusal:
    return Refusal(
        "image_used",
        f"image {row} is used by {users.format_names(SHOWN)}",
        status=409,
        hint="shut down the deployment that uses it, and delete it if it keeps its containers; "
        "or remove the container",
        reasons=tuple(
            Reason("used", f"{name} uses it", name, hint=f"{DMS} stop {name[:8]}")
            for name in users.allocations[:SHOWN]
        ),
    )


def build_image_item(row: Image, users: StorageConsumers) -> ImageItem:
    """Return an image as the behavior shows it."""
    return ImageItem(
        id=row.image_id,
        name=str(row),
        names=row.names,
        node=row.node.name,
        state=row.state,
        progress=row.progress,
        size_bytes=row.size_bytes,
        counted_bytes=row.counted_bytes,
        brought=row.brought,
        owner=row.owner.did if row.owner else "",
        owner_name=str(row.owner) if row.owner else "",
        team=row.team or "",
        created_at=row.created_at.isoformat(),
        used_at=row.used_at.isoformat(),
        allocations=users.allocations,
        containers=users.containers,
        later=users.later,
        others=users.others,
    )
