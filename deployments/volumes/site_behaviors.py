"""The answers of a provider about the volumes of an orchestrator. A site reaches only its own."""

from capabilities.rules.refusal import Refusal, not_found
from deployments.browse.rules import validate_file_path
from deployments.remote.allocation_messages import Done
from deployments.transfers.incoming import finalize_incoming_copy, open_incoming_copy
from deployments.volumes import site_messages
from deployments.volumes.messages import VolumeFilesResponse
from deployments.volumes.removal import delete_volume
from deployments.volumes.site_selectors import find_hosted_cache, list_hosted_volumes
from deployments.volumes.tickets import issue_volume_files_ticket
from deployments.worker_interfaces import ExecCommand
from node.actors.registry import Call, behavior
from node.models import Node, Volume


@behavior(site_messages.LIST, request=site_messages.StoredListRequest, response=site_messages.StoredList)
def stored_list(call: Call, request: site_messages.StoredListRequest) -> site_messages.StoredList:
    """List the volumes that the jobs of the calling site have on this one, with their sizes."""
    whole = list_hosted_volumes(call.invoker).filter(incoming_at=None)
    rows = list(whole.filter(pk__gt=request.after).order_by("pk")[: site_messages.AT_ONCE])
    return site_messages.StoredList(
        volumes=[
            site_messages.StoredVolume(
                peer=row.node.peer_id,
                name=row.name,
                used_bytes=row.used_bytes if row.measured_at else None,
                missing=row.missing_at is not None,
                last_allocation=row.last_allocation,
                deployment_name=row.deployment_name,
                allocation_name=row.allocation_name,
                destination=row.destination,
            )
            for row in rows
        ],
        next=rows[-1].pk if len(rows) == site_messages.AT_ONCE else 0,
    )


@behavior(
    site_messages.DELETE,
    request=site_messages.DeleteRequest,
    response=site_messages.Deleted,
    changes=True,
    audit="delete its volume {Name}",
)
def stored_delete(call: Call, request: site_messages.DeleteRequest) -> site_messages.Deleted:
    """Delete a volume of the calling site with all its files. The request is refused while a job mounts it."""
    row = find_hosted_cache(call.invoker, request.peer, request.name) or _require_volume(call, request)
    delete_volume(row, call.invoker)
    return site_messages.Deleted(used_bytes=row.used_bytes)


@behavior(
    site_messages.FILES,
    request=site_messages.StoredFilesRequest,
    response=VolumeFilesResponse,
    changes=True,
    audit="work on the files of its volume {Name}",
)
def stored_files(call: Call, request: site_messages.StoredFilesRequest) -> VolumeFilesResponse:
    """Work on the files of a volume of the calling site. The response is a ticket for a WebSocket of this site."""
    path, *numbers = request.command
    command = ExecCommand(files=request.files, argv=(validate_file_path(path), *numbers))
    return issue_volume_files_ticket(call, _require_volume(call, request), command, "/ws/site/exec/")


@behavior(
    site_messages.RECEIVE,
    request=site_messages.ReceiveRequest,
    response=site_messages.Receiving,
    changes=True,
    audit="copy its volume {Name} here",
)
def stored_receive(call: Call, request: site_messages.ReceiveRequest) -> site_messages.Receiving:
    """Begin or continue the copy of a volume of the calling site. It counts as disk, and nothing can mount it."""
    row = open_incoming_copy(_require_node(request), call.invoker, request, call.now)
    return site_messages.Receiving(whole=not row.incoming_at)


@behavior(
    site_messages.KEEP,
    request=site_messages.ReceiveRequest,
    response=Done,
    changes=True,
    audit="finish the copy of its volume {Name}",
)
def stored_keep(call: Call, request: site_messages.ReceiveRequest) -> Done:
    """Make a copy of the calling site a volume, because it is whole."""
    finalize_incoming_copy(_require_node(request), call.invoker, request, call.now)
    return Done(ok=True)


def _require_node(request: site_messages.StoredName) -> Node:
    node = Node.objects.filter(peer_id=request.peer).first()
    if node is None:
        raise Refusal("not_taken", f"this site has no machine {request.peer}", status=404)
    return node


def _require_volume(call: Call, request: site_messages.StoredName) -> Volume:
    row = list_hosted_volumes(call.invoker).filter(node__peer_id=request.peer, name=request.name).first()
    if row is None:
        raise not_found("volume", request.name)
    return row
