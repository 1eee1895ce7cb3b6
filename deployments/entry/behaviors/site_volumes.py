"""The answers of a provider about the volumes of an orchestrator. A site reaches only its own."""

from capabilities.rules.refusal import Refusal, not_found
from deployments.access.worker_interfaces import ExecCommand
from deployments.remote.allocation_messages import Done
from deployments.rules.browsing import validate_file_path
from deployments.storage.transfer.incoming import finalize_incoming_copy, open_incoming_copy
from deployments.storage.volume.messages import VolumeFilesResponse
from deployments.storage.volume.remote import messages
from deployments.storage.volume.remote.selectors import find_hosted_cache, list_hosted_volumes
from deployments.storage.volume.removal import delete_volume
from deployments.storage.volume.tickets import issue_volume_files_ticket
from node.actors.registry import Call, behavior
from node.models import Node, Volume


@behavior(messages.LIST, request=messages.StoredListRequest, response=messages.StoredList)
def stored_list(call: Call, request: messages.StoredListRequest) -> messages.StoredList:
    """List the volumes that the jobs of the calling site have on this one, with their sizes."""
    whole = list_hosted_volumes(call.invoker).filter(incoming_at=None)
    rows = list(whole.filter(pk__gt=request.after).order_by("pk")[: messages.AT_ONCE])
    return messages.StoredList(
        volumes=[
            messages.StoredVolume(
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
        next=rows[-1].pk if len(rows) == messages.AT_ONCE else 0,
    )


@behavior(
    messages.DELETE,
    request=messages.DeleteRequest,
    response=messages.Deleted,
    changes=True,
    audit="delete its volume {Name}",
)
def stored_delete(call: Call, request: messages.DeleteRequest) -> messages.Deleted:
    """Delete a volume of the calling site with all its files. The request is refused while a job mounts it."""
    row = find_hosted_cache(call.invoker, request.peer, request.name) or _require_volume(call, request)
    delete_volume(row, call.invoker)
    return messages.Deleted(used_bytes=row.used_bytes)


@behavior(
    messages.FILES,
    request=messages.StoredFilesRequest,
    response=VolumeFilesResponse,
    changes=True,
    audit="work on the files of its volume {Name}",
)
def stored_files(call: Call, request: messages.StoredFilesRequest) -> VolumeFilesResponse:
    """Work on the files of a volume of the calling site. The response is a ticket for a WebSocket of this site."""
    path, *numbers = request.command
    command = ExecCommand(files=request.files, argv=(validate_file_path(path), *numbers))
    return issue_volume_files_ticket(call, _require_volume(call, request), command, "/ws/site/exec/")


@behavior(
    messages.RECEIVE,
    request=messages.ReceiveRequest,
    response=messages.Receiving,
    changes=True,
    audit="copy its volume {Name} here",
)
def stored_receive(call: Call, request: messages.ReceiveRequest) -> messages.Receiving:
    """Begin or continue the copy of a volume of the calling site. It counts as disk, and nothing can mount it."""
    row = open_incoming_copy(_require_node(request), call.invoker, request, call.now)
    return messages.Receiving(whole=not row.incoming_at)


@behavior(
    messages.KEEP,
    request=messages.ReceiveRequest,
    response=Done,
    changes=True,
    audit="finish the copy of its volume {Name}",
)
def stored_keep(call: Call, request: messages.ReceiveRequest) -> Done:
    """Make a copy of the calling site a volume, because it is whole."""
    finalize_incoming_copy(_require_node(request), call.invoker, request, call.now)
    return Done(ok=True)


def _require_node(request: messages.StoredName) -> Node:
    node = Node.objects.filter(peer_id=request.peer).first()
    if node is None:
        raise Refusal("not_taken", f"this site has no machine {request.peer}", status=404)
    return node


def _require_volume(call: Call, request: messages.StoredName) -> Volume:
    row = list_hosted_volumes(call.invoker).filter(node__peer_id=request.peer, name=request.name).first()
    if row is None:
        raise not_found("volume", request.name)
    return row
