"""Creates an empty volume on a node of any site. For the node, that is a copy to which nothing is sent."""

from __future__ import annotations

import uuid
from datetime import datetime

from django.db import transaction

from capabilities.models import Identity
from capabilities.rules.refusal import Refusal
from deployments.outside import OUTSIDE, Command
from deployments.remote.services.routing import route_to_site
from deployments.storage.transfer import incoming
from deployments.storage.transfer.services import demand_able, demand_target
from deployments.storage.volume.remote.messages import KEEP, RECEIVE, ReceiveRequest
from deployments.storage.volume.removal import volume_delete
from node.models import Node, Volume


def volume_create(owner: Identity, node: Node, name: str, now: datetime) -> Volume:
    """Create the volume, and return its row. Raise Refusal if the node does not take it."""
    if OUTSIDE.terminals is None:
        raise Refusal("files_unavailable", "this process cannot work on volumes", status=503)
    demand_able(node)
    demand_target(node, owner, name, 0, replace=False)
    asked = ReceiveRequest(peer=node.peer_id, name=name, key=uuid.uuid4().hex)
    if node.site:
        with transaction.atomic():
            row = incoming.row_there(node, owner, name)
        asked.name = row.stored_as
        route_to_site(node.site, RECEIVE, asked.wire())
        incoming.incoming_begin(row, asked, now)
    else:
        row = incoming.incoming_open(node, owner, asked, now)
    try:
        OUTSIDE.terminals.open_volume(
            row.pk, Command(files="receive", argv=("/",))
        ).close()  # this makes the folder
        if not node.site:
            return incoming.incoming_keep(node, owner, asked, now)
        route_to_site(node.site, KEEP, asked.wire())
    except Refusal:
        volume_delete(row)
        raise
    incoming.incoming_whole(row, asked, now)
    return row
