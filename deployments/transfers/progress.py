"""The progress that the worker stores while it copies, and which transfers need work."""

from datetime import datetime, timedelta
from typing import Final

from django.db import transaction
from django.db.models import F, QuerySet
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from capabilities.rules.statements import Statement
from capabilities.statement_columns import build_reason_columns
from deployments.models import Transfer
from deployments.rules.states import TRANSFER_OPEN, TransferState
from deployments.transfers.incoming import (
    finalize_incoming_copy,
    get_staging_volume,
    lock_or_build_remote_volume,
    mark_copy_complete,
    mark_copy_incoming,
    open_incoming_copy,
    require_free_volume_name,
)
from deployments.transfers.services import (
    abort_transfer,
    announce_transfer,
    find_volume_on_node,
    set_transfer_state,
    start_final_transfer_pass,
)
from deployments.transfers.statements import (
    TransferDeploymentDeleted,
    TransferSourceStillWritten,
    TransferStalled,
    TransferWaitsForWriters,
)
from deployments.volumes.messages import ReceiveRequest
from deployments.volumes.removal import delete_volume
from deployments.volumes.selectors import list_volume_mounts, map_mounting_allocations
from node.machines.signals import capacity_freed
from node.models import Volume
from node.selectors import host_node

# A pause is this part of the time for which a transfer has waited, up to a limit.
PAUSE_PART: Final = 0.1
RETRY_MAX_S: Final = 60.0
AGAIN_MAX_S: Final = 3_600.0


def require_transfer_source(transfer: Transfer) -> Volume:
    """Return the source of a transfer. Raise Refusal if it is gone."""
    if transfer.snapshot:
        return _build_restore_source(transfer)
    if transfer.source is None or transfer.source.delete_wanted or transfer.source.missing_at:
        raise Refusal("gone", "the files of the source are gone", status=409)
    return transfer.source


def _build_restore_source(transfer: Transfer) -> Volume:
    """Return what stands for the source of a restore: the volume that it replaces, or an unsaved one.

    Raise Refusal if that volume has been used since the restore was asked for, because nobody meant to lose that work.
    """
    volume = find_volume_on_node(transfer.target, transfer.owner, transfer.name)
    if (
        volume is None or volume.incoming_at
    ):  # after an interruption, that is the restore's own half-made copy
        volume = Volume(name=transfer.name)
        if lost := transfer.source:  # an unnamed volume comes back as such
            volume.deployment_name, volume.allocation_name = lost.deployment_name, lost.allocation_name
            volume.destination, volume.deployment_key = lost.destination, lost.deployment_key
    if volume.mounted_at and volume.mounted_at > transfer.created_at and not volume.missing_at:
        raise Refusal("not_restored", f"a deployment has mounted {volume.name} meanwhile", status=409)
    volume.used_bytes = transfer.total_bytes
    return volume


def build_receive_request(transfer: Transfer, source: Volume) -> ReceiveRequest:
    """Return what the target's site needs to know. Raise Refusal if it must not be asked, or not yet."""
    target, name = transfer.target, transfer.name
    if target.site:
        with transaction.atomic():
            row = lock_or_build_remote_volume(transfer.target, transfer.owner, transfer.name)
        if transfer.copy_id is None:
            require_free_volume_name(row, replace=transfer.replace)
        name = row.stored_as
    request = ReceiveRequest(
        peer=target.peer_id,
        name=name,
        key=transfer.key.hex,
        size_bytes=source.used_bytes,
        replace=transfer.replace,
    )
    if source.deployment_name and transfer.name == source.name:
        request.deployment_name, request.allocation_name = source.deployment_name, source.allocation_name
        request.destination = source.destination
        request.deployment_key = source.deployment_key if transfer.moves or transfer.snapshot else ""
    return request


def open_transfer_copy(transfer: Transfer, request: ReceiveRequest) -> Volume | None:
    """Return the row of the half-made copy; None if the transfer has ended.

    Another site must have agreed before, because the deletion of this row deletes whatever has its name there.
    """
    target, now = transfer.target, timezone.now()
    with transaction.atomic():
        is_open = _query_if_open(transfer).select_for_update().exists()
        if target.site:
            copy = get_staging_volume(
                lock_or_build_remote_volume(transfer.target, transfer.owner, transfer.name), request
            )
            copy.stored_as = copy.stored_as or copy.name
            mark_copy_incoming(copy, request, now)
        elif is_open:
            copy = open_incoming_copy(target, transfer.owner, request, now)
        else:
            return None
        if not is_open:
            delete_volume(copy)
            return None
        _query_if_open(transfer).update(copy=copy)
    return copy


def _query_if_open(transfer: Transfer) -> QuerySet[Transfer]:
    return Transfer.objects.filter(pk=transfer.pk, state__in=TRANSFER_OPEN)


def record_transfer_progress(transfer: Transfer, sent_bytes: int, final_bytes: int, *, moved: bool) -> None:
    """Count bytes that have travelled. If the work has `moved`, it does not wait any more."""
    counts = {"sent_bytes": F("sent_bytes") + sent_bytes, "final_bytes": F("final_bytes") + final_bytes}
    _query_if_open(transfer).update(**counts, **({"changed_at": timezone.now()} if moved else {}))
    if moved and transfer.state != TransferState.CAUGHT_UP:
        _set_reason(transfer, None)


def record_transfer_pass(transfer: Transfer, *, total_bytes: int, left_out: str) -> None:
    """Store what a whole pass has found."""
    _query_if_open(transfer).update(total_bytes=min(total_bytes, 1 << 62), left_out=left_out)


def defer_transfer(transfer: Transfer, reason: Statement) -> None:
    """Say why a transfer cannot go on, and when it tries again. It fails if it has waited for too long."""
    now = timezone.now()
    for since in _query_if_open(transfer).values_list("changed_at", flat=True):
        waited_s = (now - since).total_seconds()
        if waited_s > NUMBERS.transfer_patience_s:
            abort_transfer(transfer, TransferState.FAILED, TransferStalled(reason))
        _pause(transfer, max(NUMBERS.transfer_retry_s / 2, min(RETRY_MAX_S, waited_s * PAUSE_PART)))
        _set_reason(transfer, reason)


def _set_reason(transfer: Transfer, reason: Statement | None) -> None:
    columns = build_reason_columns(reason)
    if _query_if_open(transfer).exclude(reason=columns["reason"]).update(**columns):
        announce_transfer(transfer)


def _pause(transfer: Transfer, seconds: float) -> None:
    _query_if_open(transfer).filter(state=transfer.state).update(
        due_at=timezone.now() + timedelta(seconds=seconds)
    )


def mark_transfer_caught_up(transfer: Transfer, took_s: float) -> None:
    """Note that little is left. Further passes keep it so, and take only a small part of the time."""
    with transaction.atomic():
        if set_transfer_state(
            transfer, TransferState.CAUGHT_UP, from_states=(TransferState.COPYING, TransferState.CAUGHT_UP)
        ):
            age_s = (timezone.now() - transfer.created_at).total_seconds()
            _pause(transfer, max(NUMBERS.transfer_again_s, took_s, min(AGAIN_MAX_S, age_s * PAUSE_PART)))
            _finish_if_quiet(transfer)


def _finish_if_quiet(transfer: Transfer) -> None:
    """Finish a transfer that no engine leads, unless something may write to its source."""
    if transfer.moves or transfer.source is None:
        return
    if writers := list_writing_deployments(transfer.source):
        _set_reason(transfer, TransferWaitsForWriters(transfer.source.name, tuple(writers)))
    else:
        start_final_transfer_pass(transfer)


def list_writing_deployments(volume: Volume) -> list[str]:
    """Return the names of the deployments that may write to a volume now."""
    mounts = list_volume_mounts(volume, map_mounting_allocations([volume])[volume.pk])
    return sorted({mount.deployment_name for mount in mounts if not mount.read_only and not mount.waits})


def handle_late_source_write(transfer: Transfer) -> None:
    """Note that something writes during the last passes. A move cannot wait for that, because its service is down."""
    reason = TransferSourceStillWritten()
    if transfer.moves:
        abort_transfer(transfer, TransferState.FAILED, reason)
    else:
        set_transfer_state(transfer, TransferState.CAUGHT_UP, reason, from_states=(TransferState.FINISHING,))


def complete_transfer(transfer: Transfer, request: ReceiveRequest) -> None:
    """Make the checked copy a volume. After a move it is the last used one, so deployments come to it."""
    now = timezone.now()
    with transaction.atomic():
        if not set_transfer_state(transfer, TransferState.DONE, from_states=(TransferState.FINISHING,)):
            return
        # A restored volume keeps its deployments and its team.
        before = (
            find_volume_on_node(transfer.target, transfer.owner, transfer.name) if transfer.snapshot else None
        )
        if transfer.target.site:
            Volume.objects.filter(copied_by=transfer).exclude(becomes="").delete()
            mark_copy_complete(
                copy := lock_or_build_remote_volume(transfer.target, transfer.owner, transfer.name),
                request,
                now,
            )
            copy.used_bytes, copy.measured_at = transfer.total_bytes, now
        else:
            copy = finalize_incoming_copy(transfer.target, transfer.owner, request, now)
        if transfer.moves and transfer.source is not None:
            copy.mounted_at, copy.last_allocation = now, transfer.source.last_allocation
        elif before is not None:
            copy.mounted_at, copy.last_allocation = before.mounted_at, before.last_allocation
        copy.save()
        Transfer.objects.filter(pk=transfer.pk).update(copy=copy)
        capacity_freed.send(sender=None, node_id=host_node().pk)  # deployments may wait for this volume


def collect_due_transfers(now: datetime) -> list[Transfer]:
    """Return the transfers that need their task. Finish those that have waited for their source, and end orphans."""
    due = []
    for transfer in Transfer.objects.filter(state__in=TRANSFER_OPEN).select_related("source__node"):
        if transfer.moves and transfer.update_id is None:
            abort_transfer(transfer, TransferState.CANCELLED, TransferDeploymentDeleted())
        elif transfer.due_at <= now:
            due.append(transfer)
        elif transfer.state == TransferState.CAUGHT_UP:
            _finish_if_quiet(transfer)
    return due
