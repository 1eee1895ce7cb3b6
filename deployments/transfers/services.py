"""Transfers as rows: opened, finished, cancelled. A worker of the host node copies, or creates an empty volume."""

import uuid
from collections.abc import Collection
from datetime import datetime
from typing import Final

from django.db import transaction
from django.utils import timezone

from capabilities.models import Identity
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from capabilities.rules.statements import Statement
from capabilities.statement_columns import build_reason_columns
from deployments.formats.bundle import CACHES_VOLUME, FILES_VOLUME, MANAGED_VOLUMES
from deployments.models import Transfer, Update, VolumeBackup
from deployments.remote.services.routing import route_to_site
from deployments.rules.consent import OWN_ONLY
from deployments.rules.states import TRANSFER_OPEN, TransferState
from deployments.services.stop import ADVANCE_TASK
from deployments.transfers import incoming
from deployments.transfers.incoming import (
    require_free_volume_name,
    require_node_accepts_copy,
    require_space_for_copy,
)
from deployments.volumes.messages import KEEP, RECEIVE, ReceiveRequest
from deployments.volumes.removal import delete_volume
from deployments.worker_interfaces import WORKER_INTERFACES, ExecCommand
from node.models import Node, Peer, Volume
from node.pages.live import publish_live_update
from node.peers.rules.delivery import build_no_stream_refusal
from node.peers.rules.multiaddr import is_multiaddr
from node.peers.services.sending import list_peer_addresses
from node.wake import NETWORK_QUEUE, enqueue_on_commit

COPY: Final = "workers.tasks.transfers.copy"
FINISH: Final = "workers.tasks.transfers.finish"


def start_transfer(
    volume: Volume, target: Node, *, update: Update | None = None, replace: bool = False, name: str = ""
) -> Transfer:
    """Begin to copy a volume, which may be written meanwhile. Raise Refusal if that cannot work.

    The copy has the volume's name unless it gets another `name`. With `replace`, it begins with the files of the
    target's volume of that name, which stays whole until the finished copy takes its place.
    """
    name = name or volume.name
    with transaction.atomic():
        # The transfers of one owner are opened in turn.
        Identity.objects.select_for_update(no_key=True).filter(pk=volume.owner_id or 0).exists()
        owner = require_transferable(volume, target, replace=replace, name=name)
        transfer = Transfer.objects.create(
            owner=owner,
            source=volume,
            target=target,
            name=name,
            replace=replace,
            update=update,
            moves=update is not None,
            total_bytes=volume.used_bytes,
        )
        enqueue_on_commit(COPY, transfer.pk, queue=NETWORK_QUEUE)
    return transfer


def require_transferable(volume: Volume, target: Node, *, replace: bool = False, name: str = "") -> Identity:
    """Raise Refusal if `start_transfer` would; write nothing. Return the owner of the volume.

    Another site checks its room when the copying begins.
    """
    name, owner = name or volume.name, volume.owner
    if (reason := explain_copy_blocker(volume)) or owner is None:
        text = (
            f"the volume {volume.name} on {volume.node.name} cannot be copied: {reason or 'it has no owner'}"
        )
        raise Refusal("not_copied", text, status=409)
    if (target.pk, name) == (volume.node_id, volume.name):
        text = f"the volume {name} is on {target.name} already"
        raise Refusal(
            "same_place", text, status=409, hint="name another machine, or give the copy another name"
        )
    if target.site and owner.is_guest:
        text = f"the volume {volume.name} belongs to a guest, who may use only the machines of this site"
        raise Refusal(OWN_ONLY, text, status=409)
    for node in (volume.node, target):
        require_transfer_support(node)
    require_transfer_target(target, owner, name, volume.used_bytes, replace=replace)
    return owner


def require_transfer_target(
    target: Node, owner: Identity, name: str, size_bytes: int, *, replace: bool
) -> None:
    """Raise Refusal unless a node can get a volume of this name and size."""
    existing = find_volume_on_node(target, owner, name)
    under_way = Transfer.objects.filter(state__in=TRANSFER_OPEN, owner=owner)
    busy = under_way.filter(target=target, name=name) | under_way.filter(
        source=existing.pk if existing else 0
    )
    if other := busy.first():
        text = f"the volume {name} on {target.name} is part of a copy that has not ended"
        raise Refusal("volume_copied", text, status=409, hint=f"{DMS} volumes cancel {other.pk} ends it")
    require_free_volume_name(existing, replace=replace)
    if not target.site:
        if not (replace and existing):
            require_node_accepts_copy(target, owner, timezone.now())
        require_space_for_copy(target, owner, size_bytes)


def find_volume_on_node(node: Node, owner: Identity, name: str) -> Volume | None:
    """Return the owner's volume of this name on a node, if there is one."""
    rows = Volume.objects.filter(node=node, owner=owner, name=name, delete_wanted=False)
    return rows.select_related("node").first()


def explain_copy_blocker(volume: Volume) -> str:
    """Return why no copy of a volume can be made; empty if its row has no reason."""
    reasons = (
        (volume.delete_wanted, "it is deleted"),
        (volume.missing_at, "its files are gone"),
        (volume.incoming_at, "it is a copy that is not whole yet"),
        (volume.disputed, "several people used it, and no administrator has said whose it is"),
        (volume.name == FILES_VOLUME, "it holds uploaded files, which travel by themselves"),
        (volume.name == CACHES_VOLUME, "it holds the caches of builds, which each machine makes itself"),
        (volume.is_job_cache, "it holds the cache of jobs, which each machine fills itself"),
        (volume.name in MANAGED_VOLUMES, "it holds datasets, which travel by themselves"),
        (volume.owner and volume.owner.kind == Identity.Kind.PEER, "it belongs to another site"),
    )
    return next((reason for holds, reason in reasons if holds), "")


def explain_keeping_blocker(volume: Volume) -> str:
    """Return why this site makes neither a backup nor a dataset of a volume; empty if its row has no reason."""
    if volume.owner and volume.owner.is_guest:
        return "it belongs to a guest"
    return explain_copy_blocker(volume)


def require_transfer_support(node: Node) -> None:
    """Raise Refusal unless volumes can travel to and from a node."""
    if not node.site:
        return
    peer = Peer.objects.filter(did=node.site).first()
    if peer is None:
        raise Refusal("not_found", f"the site of {node.name} is no longer known", status=409)
    if (addresses := list_peer_addresses(peer)) and all(map(is_multiaddr, addresses)):
        raise build_no_stream_refusal(str(peer))


def start_final_transfer_pass(transfer: Transfer) -> None:
    """Copy the rest, and make the copy a volume. Nothing may write to the source any more."""
    if set_transfer_state(
        transfer, TransferState.FINISHING, from_states=(TransferState.COPYING, TransferState.CAUGHT_UP)
    ):
        enqueue_on_commit(FINISH, transfer.pk, queue=NETWORK_QUEUE)


def cancel_transfer(transfer: Transfer) -> None:
    """End a transfer, and delete its unfinished copy. A finished copy stays, but deployments return to the source."""
    if not abort_transfer(transfer, TransferState.CANCELLED) and transfer.source_id:
        Volume.objects.filter(pk=transfer.copy_id or 0).update(mounted_at=None, deployment_key="")


def reassign_backups(source: Volume, copy: Volume) -> None:
    """Give the backups of a volume that has moved to the row of its new place, with the wish to be left out."""
    source.snapshots.update(volume=copy, node=copy.node_id, folder=copy.folder)
    if VolumeBackup.objects.filter(volume=source, left_out=True).exists():
        VolumeBackup.objects.update_or_create(volume=copy, defaults={"left_out": True})


def delete_transfer_source(transfer: Transfer) -> None:
    """Delete the source of a finished transfer, unless it is gone. Raise Refusal while something else mounts it."""
    done = Volume.objects.filter(transfers=transfer, transfers__state=TransferState.DONE, delete_wanted=False)
    for row in done.select_related("node"):
        delete_volume(row)


def abort_transfer(transfer: Transfer, state: TransferState, reason: Statement | None = None) -> bool:
    """End a transfer that has not finished, and delete its copy. Return False if it had ended before."""
    with transaction.atomic():
        ended = set_transfer_state(transfer, state, reason)
        if ended and transfer.copy and transfer.copy.incoming_at and not transfer.copy.delete_wanted:
            delete_volume(transfer.copy)
    return ended


def set_transfer_state(
    transfer: Transfer,
    state: TransferState,
    reason: Statement | None = None,
    *,
    from_states: Collection[str] = TRANSFER_OPEN,
) -> bool:
    """Give a transfer a state, if it is in one of `from_states`, and wake the engine. `transfer` is read again."""
    now = timezone.now()
    rows = Transfer.objects.filter(pk=transfer.pk, state__in=from_states)
    done = rows.update(state=state, changed_at=now, due_at=now, **build_reason_columns(reason))
    transfer.refresh_from_db()
    if done:
        announce_transfer(transfer)
    return bool(done)


def announce_transfer(transfer: Transfer) -> None:
    """Tell open pages and the engine that a transfer has another state or reason."""
    publish_live_update(f"identity.{transfer.owner_id}")
    if transfer.deployment_key:
        enqueue_on_commit(ADVANCE_TASK, transfer.deployment_key, queue="orchestrator")
    for key in Update.objects.filter(pk=transfer.update_id or 0).values_list("deployment", flat=True):
        enqueue_on_commit(ADVANCE_TASK, key, queue="orchestrator")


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
