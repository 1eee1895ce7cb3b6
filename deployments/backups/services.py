"""Asks for the backup of a volume and for a restore. A worker of the host node does both."""

import posixpath
from collections.abc import Sequence
from datetime import datetime
from typing import Final

from django.db import transaction
from django.utils import timezone

from capabilities.models import Identity
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from deployments.backups.selectors import explain_backup_blocker, find_service_writers, find_unsavable_volumes
from deployments.browse.rules import validate_file_path
from deployments.models import Transfer, VolumeBackup
from deployments.transfers.progress import list_writing_deployments
from deployments.transfers.services import (
    COPY,
    find_volume_on_node,
    require_transfer_support,
    require_transfer_target,
)
from node.backups.models import Snapshot
from node.backups.selectors import require_backup_repository
from node.models import Node, Volume
from node.notices.rules import Kind, fingerprint_errors
from node.notices.services import mark_cause_resolved, mark_causes_resolved_except, notify_person
from node.pages.live import publish_live_update
from node.wake import NETWORK_QUEUE, enqueue_on_commit

SAVE: Final = "workers.tasks.transfers.save"


def request_volume_backups(volumes: Sequence[Volume], *, reason: str, now: datetime) -> None:
    """Have volumes saved, also those that are left out. One that is being saved is saved once more afterwards."""
    require_backup_repository()
    with transaction.atomic():
        for volume in volumes:
            if blocker := explain_backup_blocker(volume):
                raise Refusal(
                    "not_saved", f"the volume {volume.name} cannot be backed up: {blocker}", status=409
                )
            VolumeBackup.objects.update_or_create(volume=volume, defaults={"asked_at": now, "reason": reason})
            _announce(volume)
        for owner_id in {volume.owner_id for volume in volumes}:
            enqueue_on_commit(SAVE, owner_id, queue=NETWORK_QUEUE)


def record_backup_outcome(volume: Volume, *, requested_at: datetime | None, error: str) -> None:
    """Store how a backup of a volume has ended. It `requested_at` the request of that time, and no later one."""
    with transaction.atomic():
        if Volume.objects.select_for_update().filter(pk=volume.pk).exists():
            ending = {"ended_at": timezone.now(), "fault": error}
            VolumeBackup.objects.update_or_create(volume=volume, defaults=ending)
            VolumeBackup.objects.filter(volume=volume, asked_at=requested_at).update(asked_at=None)
            _announce(volume)
            _notify_owner(volume, error)


def _notify_owner(volume: Volume, error: str) -> None:
    """Tell the owner of each cause once, however many of their volumes it concerns. The fault stays on the page."""
    prefix = f"backup:{volume.owner_id}:"
    if error:
        notify_person(
            volume.owner,
            Kind.FAILED,
            key=prefix + fingerprint_errors(error),
            title=f"The volume {volume.name} has got no backup",
            text="The page of its backups says why. Your other volumes with the same problem send nothing.",
            path=f"/volumes/{volume.pk}/backups/",
        )
    failing = VolumeBackup.objects.filter(volume__owner=volume.owner_id).exclude(fault="")
    lasting = {
        prefix + fingerprint_errors(stored_error) for stored_error in failing.values_list("fault", flat=True)
    }
    mark_causes_resolved_except(Kind.FAILED, keys=lasting, prefix=prefix)


def report_completeness(volume: Volume, snapshot: Snapshot, *, lacks_dump: bool) -> None:
    """Tell the owner of an incomplete backup, once until the volume has had a complete one."""
    key = f"incomplete-backup:{volume.pk}"
    if not snapshot.incomplete:
        mark_cause_resolved(Kind.FAILED, key=key)
        return
    command = f"`{DMS} volumes backup {volume.name}`"
    if lacks_dump:
        advice = (
            "Until it has, backups also take the volumes in its `leave_out`. "
            f"For a dump, run {command} while the service runs."
        )
    else:
        advice = (
            f"For a consistent backup, stop what writes to it and run {command}. "
            "A container with `backup: {pause: true}` is paused for each backup."
        )
    notify_person(
        volume.owner,
        Kind.FAILED,
        key=key,
        title=f"The backup of the volume {volume.name} is incomplete",
        text=f"{snapshot.incomplete}. {advice}",
        path=f"/volumes/{volume.pk}/backups/",
    )


def report_unsavable_volumes() -> None:
    """Tell the owners of running or paused services whose volumes a backup of the site has to skip."""
    for volume, reason in find_unsavable_volumes():
        if any(writer.allocation.deployment.expected_to_run for writer in find_service_writers(volume)):
            record_backup_outcome(volume, requested_at=None, error=reason)


def set_backup_exclusion(volume: Volume, *, left_out: bool) -> None:
    """Say whether the backups of the site leave a volume out."""
    with transaction.atomic():
        VolumeBackup.objects.update_or_create(volume=volume, defaults={"left_out": left_out})
        _announce(volume)


def _announce(volume: Volume) -> None:
    publish_live_update(f"node.{volume.node_id}", f"identity.{volume.owner_id}")


def normalize_snapshot_path(text: str) -> str:
    """Return a path in a volume that begins with one slash, and has no step up."""
    return "/" + posixpath.normpath(validate_file_path(text)).lstrip("/")


def start_volume_restore(
    snapshot: Snapshot,
    *,
    target: Node | None = None,
    name: str = "",
    replace: bool = False,
    path: str = "",
    new_path: str = "",
) -> Transfer:
    """Begin to restore a snapshot as the volume `name`, or its file `path` into that volume as `new_path`.

    All default to where its volume is, or was last. Only with `replace` does anything that exists give way.
    """
    require_backup_repository()
    if target is None and not name:
        _require_no_namesake(snapshot)
    name, target = name or snapshot.name, target or snapshot.node
    if target is None or target.left_at:
        text = f"the machine that had the volume {snapshot.name} has left"
        raise Refusal("node_gone", text, status=409, hint="restore it to another machine")
    with transaction.atomic():
        # The transfers of one owner are opened in turn.
        owner = Identity.objects.select_for_update(no_key=True).filter(pk=snapshot.owner_id or 0).first()
        if owner is None:
            text = f"this site no longer knows the owner of the volume {snapshot.name}"
            raise Refusal("no_owner", text, status=409, hint="its operator can read the backup with restic")
        require_transfer_support(target)
        if path:
            path, new_path = normalize_snapshot_path(path), normalize_snapshot_path(new_path or path)
            require_restore_target(target, owner, name, replace=replace)
        else:
            _require_free_name(find_volume_on_node(target, owner, name), replace=replace)
            require_transfer_target(target, owner, name, snapshot.disk_bytes, replace=replace)
        transfer = Transfer.objects.create(
            owner=owner,
            target=target,
            name=name,
            replace=replace,
            snapshot=snapshot.restic_id,
            path=path,
            new_path=new_path if path else "",
            total_bytes=0 if path else snapshot.disk_bytes,
        )
        publish_live_update(f"identity.{owner.pk}")
        enqueue_on_commit(COPY, transfer.pk, queue=NETWORK_QUEUE)
    return transfer


def _require_no_namesake(snapshot: Snapshot) -> None:
    """Refuse to bring a deleted volume back unasked while another one of its name, such as its copy, is in use."""
    same = Volume.objects.filter(owner=snapshot.owner_id or 0, name=snapshot.name, delete_wanted=False)
    other = same.filter(node__left_at=None, incoming_at=None).select_related("node").first()
    if other is not None and not same.filter(node=snapshot.node_id).exists():
        was = f"on {snapshot.node.name}" if snapshot.node else "on a machine that has left"
        raise Refusal(
            "volume_elsewhere",
            f"this backup is of a volume that was {was}, and {other.node.name} has another one called {other.name}",
            status=409,
            hint=f"name the machine that gets it, such as {other.node.name}, or give it another name",
        )


def _require_free_name(existing: Volume | None, *, replace: bool) -> None:
    if existing and not (replace or existing.missing_at or existing.incoming_at):
        hint = "ask to replace it, or restore the backup under another name"
        text = f"{existing.node.name} has a volume called {existing.name} already"
        raise Refusal("volume_exists", text, status=409, hint=hint)
    if existing and not existing.missing_at:
        _require_no_writers(existing)


def require_restore_target(node: Node, owner: Identity, name: str, *, replace: bool) -> Volume:
    """Return the volume that gets a restored file. Raise Refusal if there is none, or it must not be changed now."""
    volume = find_volume_on_node(node, owner, name)
    if volume is None or volume.missing_at or volume.incoming_at or volume.disputed:
        text = f"{node.name} has no volume called {name} that could take the file"
        raise Refusal("gone", text, status=409, hint="restore the whole volume, or name another one")
    if replace:
        _require_no_writers(volume)
    return volume


def _require_no_writers(volume: Volume) -> None:
    if writers := list_writing_deployments(volume):
        text = f"{', '.join(writers)} may write to the volume {volume.name}, so nothing in it is replaced"
        hint = f"{DMS} stop {writers[0]} stops it; or restore under another name"
        raise Refusal("volume_mounted", text, status=409, hint=hint)
