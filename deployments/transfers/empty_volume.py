"""Creates an empty volume on a node of any site. For the node, that is a copy to which nothing is sent."""

import uuid
from datetime import datetime

from django.db import transaction

from capabilities.models import Identity
from capabilities.rules.refusal import Refusal
from deployments.remote.services.routing import route_to_site
from deployments.transfers import incoming
from deployments.transfers.services import require_transfer_support, require_transfer_target
from deployments.volumes.removal import delete_volume
from deployments.volumes.site_messages import KEEP, RECEIVE, ReceiveRequest
from deployments.worker_interfaces import WORKER_INTERFACES, ExecCommand
from node.models import Node, Volume


def create_empty_volume(owner: Identity, node: Node, name: str, now: datetime) -> Volume:
    """Create the volume, and return its row. Raise Refusal if the node does not take it."""
    if WORKER_INTERFACES.terminals is None:
        raise Refusal("files_unavailable", "this process cannot work on volumes", status=503)
    require_transfer_support(node)
    require_transfer_target(node, owner, name, 0, replace=False)
    request = ReceiveRequest(peer=node.peer_id, name=name, key=uuid.uuid4().hex)
    if node.site:
        with transaction.atomic():
            row = incoming.lock_or_build_remote_volume(node, owner, name)
        request.name = row.stored_as
        route_to_site(node.site, RECEIVE, request.wire())
        incoming.mark_copy_incoming(row, request, now)
    else:
        row = incoming.open_incoming_copy(node, owner, request, now)
    try:
        WORKER_INTERFACES.terminals.open_volume(
            row.pk, ExecCommand(files="receive", argv=("/",))
        ).close()  # this makes the folder
        if not node.site:
            return incoming.finalize_incoming_copy(node, owner, request, now)
        route_to_site(node.site, KEEP, request.wire())
    except Refusal:
        delete_volume(row)
        raise
    incoming.mark_copy_complete(row, request, now)
    return row
