"""The answers of a provider about the volumes of an orchestrator. A site reaches only its own."""

from __future__ import annotations

from capabilities.rules.refusal import not_found
from deployments.outside import Command
from deployments.remote.allocation_messages import Done
from deployments.rules.browsing import path_checked
from deployments.volume.messages import VolumeFilesResponse
from deployments.volume.remote import messages
from deployments.volume.remote.selectors import stored_for
from deployments.volume.removal import volume_delete
from deployments.volume.tickets import files_ticket
from node.actors.registry import Call, behavior
from node.models import Volume


@behavior(messages.LIST, request=messages.StoredListRequest, response=messages.StoredList)
def stored_list(call: Call, request: messages.StoredListRequest) -> messages.StoredList:
    """List the volumes that the jobs of the calling site have on this one, with their sizes."""
    whole = stored_for(call.invoker).filter(incoming_at=None)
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


@behavior(messages.DELETE, request=messages.StoredName, response=Done, changes=True)
def stored_delete(call: Call, request: messages.StoredName) -> Done:
    """Delete a volume of the calling site with all its files. The request is refused while a job mounts it."""
    volume_delete(_found(call, request), call.invoker)
    return Done(ok=True)


@behavior(messages.FILES, request=messages.StoredFilesRequest, response=VolumeFilesResponse, changes=True)
def stored_files(call: Call, request: messages.StoredFilesRequest) -> VolumeFilesResponse:
    """Work on the files of a volume of the calling site. The answer is a ticket for a WebSocket of this site."""
    path, *numbers = request.command
    command = Command(files=request.files, argv=(path_checked(path), *numbers))
    return files_ticket(call, _found(call, request), command, "/ws/site/exec/")


def _found(call: Call, request: messages.StoredName) -> Volume:
    row = stored_for(call.invoker).filter(node__peer_id=request.peer, name=request.name).first()
    if row is None:
        raise not_found("volume", request.name)
    return row
