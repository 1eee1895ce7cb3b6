"""The ticket for work on the files of a volume."""

from deployments.exec.services import create_exec_session
from deployments.volumes.messages import VolumeFilesResponse
from deployments.worker_interfaces import ExecCommand
from node.actors.registry import Call
from node.models import Volume


def issue_volume_files_ticket(
    call: Call, volume: Volume, command: ExecCommand, socket_path: str
) -> VolumeFilesResponse:
    """Issue the ticket for work on the files of a volume. `socket_path` is the path of the WebSocket."""
    session, ticket = create_exec_session(
        allocation=None,
        volume=volume,
        owner=call.invoker,
        command=command,
        source=call.source,
        remote_addr=call.remote_addr,
        now=call.now,
    )
    return VolumeFilesResponse(
        ticket=ticket, path=f"{socket_path}{ticket}/", expires_at=session.expires_at.isoformat()
    )
