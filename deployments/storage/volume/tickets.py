"""The ticket for work on the files of a volume."""

from __future__ import annotations

from deployments.access.exec.services import exec_ask
from deployments.outside import Command
from deployments.storage.volume.messages import VolumeFilesResponse
from node.actors.registry import Call
from node.models import Volume


def files_ticket(call: Call, volume: Volume, command: Command, door: str) -> VolumeFilesResponse:
    """Issue the ticket for work on the files of a volume. `door` is the path of the WebSocket."""
    session, ticket = exec_ask(
        allocation=None,
        volume=volume,
        owner=call.invoker,
        command=command,
        source=call.source,
        remote_addr=call.remote_addr,
        now=call.now,
    )
    return VolumeFilesResponse(
        ticket=ticket, path=f"{door}{ticket}/", expires_at=session.expires_at.isoformat()
    )
