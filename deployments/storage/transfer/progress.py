"""The progress that the worker stores while it copies, and which transfers need work."""

from __future__ import annotations

from datetime import datetime, timedelta
from typing import Final

from django.db import transaction
from django.db.models import F, QuerySet
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from deployments.models import Transfer
from deployments.rules.states import TRANSFER_OPEN, TransferState
from deployments.storage.transfer.incoming import (
    demand_name,
    half_made,
    incoming_begin,
    incoming_keep,
    incoming_open,
    incoming_whole,
    row_there,
)
from deployments.storage.transfer.services import (
    transfer_announce,
    transfer_end,
    transfer_finish,
    transfer_set,
    volume_at,
)
from deployments.storage.volume.remote.messages import ReceiveRequest
from deployments.storage.volume.removal import volume_delete
from deployments.storage.volume.selectors import mounted_by, mounts_of
from node.machine.signals import capacity_freed
from node.models import Volume
from node.selectors import host_node

# A pause is this part of the time for which a transfer has waited, up to a limit.
PAUSE_PART: Final = 0.1
RETRY_MAX_S: Final = 60.0
AGAIN_MAX_S: Final = 3_600.0


def source_of(transfer: Transfer) -> Volume:
    """Return the source of a transfer. Raise Refusal if it is gone."""
    if transfer.snapshot:
        return _restored(transfer)
    if transfer.source is None or transfer.source.delete_wanted or transfer.source.missing_at:
        raise Refusal("gone", "the files of the source are gone", status=409)
    return transfer.source


def _restored(transfer: Transfer) -> Volume:
    """Return what stands for the source of a restore: the volume that it replaces, or an unsaved one.

    Raise Refusal if that volume has been used since the restore was asked for, because nobody meant to lose that work.
    """
    there = volume_at(transfer.target, transfer.owner, transfer.name)
    if there is None or there.incoming_at:  # after an interruption, that is the restore's own half-made copy
        there = Volume(name=transfer.name)
        if lost := transfer.source:  # an unnamed volume comes back as such
            there.deployment_name, there.allocation_name = lost.deployment_name, lost.allocation_name
            there.destination, there.deployment_key = lost.destination, lost.deployment_key
    if there.mounted_at and there.mounted_at > transfer.created_at and not there.missing_at:
        raise Refusal("not_restored", f"a deployment has mounted {there.name} meanwhile", status=409)
    there.used_bytes = transfer.total_bytes
    return there


def request_of(transfer: Transfer, source: Volume) -> ReceiveRequest:
    """Return what the target's site needs to know. Raise Refusal if it must not be asked, or not yet."""
    target, name = transfer.target, transfer.name
    if target.site:
        with transaction.atomic():
            row = row_there(transfer.target, transfer.owner, transfer.name)
        if transfer.copy_id is None:
            demand_name(row, replace=transfer.replace)
        name = row.stored_as
    asked = ReceiveRequest(
        peer=target.peer_id,
        name=name,
        key=transfer.key.hex,
        size_bytes=source.used_bytes,
        replace=transfer.replace,
    )
    if source.deployment_name and transfer.name == source.name:
        asked.deployment_name, asked.allocation_name = source.deployment_name, source.allocation_name
        asked.destination = source.destination
        asked.deployment_key = source.deployment_key if transfer.moves or transfer.snapshot else ""
    return asked


def copy_open(transfer: Transfer, asked: ReceiveRequest) -> Volume | None:
    """Return the row of the half-made copy; None if the transfer has ended.

    Another site must have agreed before, because the deletion of this row deletes whatever has its name there.
    """
    target, now = transfer.target, timezone.now()
    with transaction.atomic():
        goes_on = _open(transfer).select_for_update().exists()
        if target.site:
            copy = half_made(row_there(transfer.target, transfer.owner, transfer.name), asked)
            copy.stored_as = copy.stored_as or copy.name
            incoming_begin(copy, asked, now)
        elif goes_on:
            copy = incoming_open(target, transfer.owner, asked, now)
        else:
            return None
        if not goes_on:
            volume_delete(copy)
            return None
        _open(transfer).update(copy=copy)
    return copy


def _open(transfer: Transfer) -> QuerySet[Transfer]:
    return Transfer.objects.filter(pk=transfer.pk, state__in=TRANSFER_OPEN)


def transfer_advanced(transfer: Transfer, sent_bytes: int, final_bytes: int, *, moved: bool) -> None:
    """Count bytes that have travelled. If the work has `moved`, it does not wait any more."""
    counts = {"sent_bytes": F("sent_bytes") + sent_bytes, "final_bytes": F("final_bytes") + final_bytes}
    _open(transfer).update(**counts, **({"changed_at": timezone.now()} if moved else {}))
    if moved and transfer.state != TransferState.CAUGHT_UP:
        _say(transfer, "")


def transfer_passed(transfer: Transfer, *, total_bytes: int, left_out: str) -> None:
    """Store what a whole pass has found."""
    _open(transfer).update(total_bytes=min(total_bytes, 1 << 62), left_out=left_out)


def transfer_waits(transfer: Transfer, why: str) -> None:
    """Say why a transfer cannot go on, and when it tries again. It fails if it has waited for too long."""
    now = timezone.now()
    for since in _open(transfer).values_list("changed_at", flat=True):
        waited_s = (now - since).total_seconds()
        if waited_s > NUMBERS.transfer_patience_s:
            transfer_end(transfer, TransferState.FAILED, f"it has made no progress for too long: {why}")
        _pause(transfer, max(NUMBERS.transfer_retry_s / 2, min(RETRY_MAX_S, waited_s * PAUSE_PART)))
        _say(transfer, why)


def _say(transfer: Transfer, reason: str) -> None:
    if _open(transfer).exclude(reason=reason).update(reason=reason):
        transfer_announce(transfer)


def _pause(transfer: Transfer, seconds: float) -> None:
    _open(transfer).filter(state=transfer.state).update(due_at=timezone.now() + timedelta(seconds=seconds))


def transfer_caught_up(transfer: Transfer, took_s: float) -> None:
    """Note that little is left. Further passes keep it so, and take only a small part of the time."""
    with transaction.atomic():
        if transfer_set(
            transfer, TransferState.CAUGHT_UP, was=(TransferState.COPYING, TransferState.CAUGHT_UP)
        ):
            age_s = (timezone.now() - transfer.created_at).total_seconds()
            _pause(transfer, max(NUMBERS.transfer_again_s, took_s, min(AGAIN_MAX_S, age_s * PAUSE_PART)))
            _finish_if_quiet(transfer)


def _finish_if_quiet(transfer: Transfer) -> None:
    """Finish a transfer that no engine leads, unless something may write to its source."""
    if transfer.moves or transfer.source is None:
        return
    if writers := writers_of(transfer.source):
        _say(
            transfer, f"it finishes when nothing writes to {transfer.source.name}: stop {', '.join(writers)}"
        )
    else:
        transfer_finish(transfer)


def writers_of(volume: Volume) -> list[str]:
    """Return the names of the deployments that may write to a volume now."""
    mounts = mounts_of(volume, mounted_by([volume])[volume.pk])
    return sorted({one.deployment_name for one in mounts if not one.read_only and not one.waits})


def transfer_disturbed(transfer: Transfer) -> None:
    """Note that something writes during the last passes. A move cannot wait for that, because its service is down."""
    why = "something else still writes to the source"
    if transfer.moves:
        transfer_end(transfer, TransferState.FAILED, why)
    else:
        transfer_set(transfer, TransferState.CAUGHT_UP, why, was=(TransferState.FINISHING,))


def transfer_done(transfer: Transfer, asked: ReceiveRequest) -> None:
    """Make the checked copy a volume. After a move it is the last used one, so deployments come to it."""
    now = timezone.now()
    with transaction.atomic():
        if not transfer_set(transfer, TransferState.DONE, was=(TransferState.FINISHING,)):
            return
        # A restored volume keeps its deployments and its team.
        before = volume_at(transfer.target, transfer.owner, transfer.name) if transfer.snapshot else None
        if transfer.target.site:
            Volume.objects.filter(copied_by=transfer).exclude(becomes="").delete()
            incoming_whole(copy := row_there(transfer.target, transfer.owner, transfer.name), asked, now)
            copy.used_bytes, copy.measured_at = transfer.total_bytes, now
        else:
            copy = incoming_keep(transfer.target, transfer.owner, asked, now)
        if transfer.moves and transfer.source is not None:
            copy.mounted_at, copy.last_allocation = now, transfer.source.last_allocation
        elif before is not None:
            copy.mounted_at, copy.last_allocation = before.mounted_at, before.last_allocation
        copy.save()
        Transfer.objects.filter(pk=transfer.pk).update(copy=copy)
        capacity_freed.send(sender=None, node_id=host_node().pk)  # deployments may wait for this volume


def transfers_due(now: datetime) -> list[Transfer]:
    """Return the transfers that need their task. Finish those that have waited for their source, and end orphans."""
    due = []
    for transfer in Transfer.objects.filter(state__in=TRANSFER_OPEN).select_related("source__node"):
        if transfer.moves and transfer.update_id is None:
            transfer_end(transfer, TransferState.CANCELLED, "its deployment is deleted")
        elif transfer.due_at <= now:
            due.append(transfer)
        elif transfer.state == TransferState.CAUGHT_UP:
            _finish_if_quiet(transfer)
    return due
