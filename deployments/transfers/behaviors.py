"""Behaviors that copy a volume, show how far copies are, and cancel one."""

from capabilities.people.naming import require_owner_in_name
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal, not_found
from capabilities.services import is_root
from deployments.models import Transfer
from deployments.rules.states import TransferState
from deployments.transfers.messages import (
    CopyCancelRequest,
    CopyItem,
    CopyListRequest,
    CopyListResponse,
    VolumeCopyRequest,
)
from deployments.transfers.selectors import transfers_visible_to
from deployments.transfers.services import abort_transfer, start_transfer
from deployments.volumes.behaviors import resolve_requested_volume
from deployments.volumes.selectors import require_volume_permission
from node.actors.registry import Call, behavior
from node.peers.services.remote_nodes import resolve_any_site_node


@behavior(
    "/dms/node/volume/copy",
    request=VolumeCopyRequest,
    response=CopyItem,
    changes=True,
    audit="copy the volume {Name:volume}[ to {To}][ as {As}]",
)
def volume_copy(call: Call, request: VolumeCopyRequest) -> CopyItem:
    """Begin to copy a volume to a node of any site. The copy becomes a volume once nothing writes to its source."""
    row = resolve_requested_volume(call, request)
    require_volume_permission(call.invoker, row, call.path)
    if request.replace and row.owner_id != call.invoker.pk and not is_root(call.invoker):
        text = (
            f"{row.name} belongs to {row.owner}: only they or an administrator may replace a volume of theirs"
        )
        raise Refusal("not_authorized", text, status=403, hint="copy it under a name that is free")
    if request.replace and not (request.id or request.owner):
        require_owner_in_name(call.invoker, request.name, row.owner, row.name)
    target = resolve_any_site_node(request.to) if request.to else row.node
    return build_copy_item(start_transfer(row, target, replace=request.replace, name=request.new_name or ""))


@behavior("/dms/node/volume/copy/list", request=CopyListRequest, response=CopyListResponse)
def copy_list(call: Call, request: CopyListRequest) -> CopyListResponse:
    """List the copies of the caller's volumes, also those of moves, with their progress."""
    rows = transfers_visible_to(call.invoker).order_by("-pk")
    if request.id and not (rows := rows.filter(pk=request.id)):
        raise not_found("copy", request.id)
    page = rows[request.offset : request.offset + request.limit]
    return CopyListResponse(copies=[build_copy_item(row) for row in page], total=rows.count())


@behavior(
    "/dms/node/volume/copy/cancel",
    request=CopyCancelRequest,
    response=CopyItem,
    changes=True,
    repeatable=True,
    audit="cancel copy {ID} of a volume",
)
def copy_cancel(call: Call, request: CopyCancelRequest) -> CopyItem:
    """End the copying of a volume, and delete what has arrived. The volume, and one that it would replace, stay."""
    row = transfers_visible_to(call.invoker).filter(pk=request.id).first()
    if row is None:
        raise not_found("copy", request.id)
    if row.moves:
        text = f"copy {row.pk} belongs to the move of a deployment"
        raise Refusal(
            "part_of_move", text, status=409, hint=f"{DMS} deployments cancel DEPLOYMENT ends the move"
        )
    if not abort_transfer(row, TransferState.CANCELLED) and row.state == TransferState.DONE:
        hint = f"{DMS} volumes delete {row.name} --node {row.target.peer_id} deletes it"
        raise Refusal("ended", f"copy {row.pk} has finished", status=409, hint=hint)
    return build_copy_item(row)


def build_copy_item(row: Transfer) -> CopyItem:
    """Return a transfer as a response has it."""
    source = row.source if row.source and not row.source.delete_wanted else None
    return CopyItem(
        id=row.pk,
        source=source.name if source else "",
        source_node=source.node.name if source else "",
        name=row.name,
        node=row.target.name,
        peer=row.target.peer_id,
        moves=row.moves,
        restores=bool(row.snapshot),
        path=row.new_path,
        state=TransferState(row.state),
        reason=row.reason,
        reason_code=row.reason_code,
        reason_fields=row.reason_fields,
        left_out=row.left_out,
        total_bytes=row.total_bytes,
        sent_bytes=row.sent_bytes,
        final_bytes=row.final_bytes,
        created_at=row.created_at.isoformat(),
    )
