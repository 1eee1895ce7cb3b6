"""Asks other sites about the volumes that this site's people have there, and has them delete or receive some."""

from typing import Final

from django.utils import timezone
from pydantic import ValidationError

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from deployments.models import Transfer
from deployments.remote.services.routing import route_to_site
from deployments.rules.states import TransferState
from deployments.volumes import messages
from deployments.volumes.site_services import sync_remote_volumes
from node.actors.rules.validation_errors import describe_first_error
from node.models import Peer, Volume
from node.peers.services.sending import build_peer_destination, invoke_peer
from node.volumes.services import delete_volume_row

# A site cannot make this one store more than so many parts of a list.
PARTS_MAX: Final = 40


def delete_remote_volume(peer: Peer, volume: Volume) -> None:
    """Have a site delete a volume, and then delete its row. Raise Refusal if the site has not done it."""
    request = messages.StoredName(peer=volume.node.peer_id, name=volume.stored_as)
    try:
        invoke_peer(
            build_peer_destination(peer),
            messages.DELETE,
            request.wire(),
            timeout_s=NUMBERS.part_ask_timeout_s,
            rounds=1,
        )
    except Refusal as refusal:
        if refusal.code != "not_found":
            raise
    delete_volume_row(volume)


def list_remote_volumes_to_delete(peer: Peer) -> list[Volume]:
    """Return the deleted volumes that a site still has."""
    return list(Volume.objects.filter(node__site=peer.did, delete_wanted=True).select_related("node"))


def sync_remote_volume_list(peer: Peer) -> None:
    """Ask a site for its list of this site's volumes, and store what it says. Raise Refusal if it does not answer."""
    requested_at, after = timezone.now(), 0
    volumes: list[messages.StoredVolume] = []
    for _ in range(PARTS_MAX):
        response = invoke_peer(
            build_peer_destination(peer),
            messages.LIST,
            {"After": after},
            timeout_s=NUMBERS.part_ask_timeout_s,
            rounds=1,
        )
        try:
            part = messages.StoredList.model_validate(response.payload)
        except ValidationError as error:
            problem = describe_first_error(error, "the list")
            raise Refusal("bad_answer", f"its list of volumes cannot be used: {problem}"[:500]) from None
        volumes += part.volumes
        if not (after := part.next):
            break
    sync_remote_volumes(peer.did, volumes, requested_at, whole=not after)


def open_remote_volume_copy(transfer: Transfer, request: messages.ReceiveRequest) -> bool:
    """Have another site take the copy of a transfer. Return whether it has already become a volume there."""
    response = route_to_site(transfer.target.site, messages.RECEIVE, request.wire())
    return transfer.state == TransferState.FINISHING and response.payload.get("Whole") is True


def commit_remote_volume_copy(transfer: Transfer, request: messages.ReceiveRequest) -> None:
    """Have another site make a whole copy a volume."""
    route_to_site(transfer.target.site, messages.KEEP, request.wire())
