"""Behaviors of container images: list them, pull one in advance, and delete one that nothing uses."""

import re

from django.db.models import QuerySet, Sum

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Reason, Refusal, not_found
from deployments.images.messages import (
    ImageDeleteRequest,
    ImageDeleteResponse,
    ImageItem,
    ImageListRequest,
    ImageListResponse,
    ImagePullRequest,
    ImagePullResponse,
)
from deployments.images.selectors import (
    collect_image_references,
    images_visible_to,
    require_image_permission,
)
from deployments.rules.sharing import Level
from deployments.rules.storage_consumers import StorageConsumers
from node.actors.registry import Call, behavior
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
