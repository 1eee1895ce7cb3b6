"""Asks for the backup of a volume and for a restore. A worker of the host node does both."""

from __future__ import annotations

import posixpath
from collections.abc import Sequence
from datetime import datetime
from typing import Final

from django.db import transaction
from django.utils import timezone

from capabilities.models import Identity
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from deployments.models import Transfer, VolumeBackup
from deployments.rules.browsing import path_checked
from deployments.storage.backup.dumps import find_service_writers
from deployments.storage.backup.selectors import find_unsavable_volumes, why_not_saved
from deployments.storage.transfer.progress import writers_of
from deployments.storage.transfer.services import COPY, demand_able, demand_target, volume_at
from node.backup.models import Snapshot
from node.backup.selectors import require_backup_repository
from node.models import Node, Volume
from node.notice.rules.causes import fingerprint_errors
from node.notice.rules.kinds import Kind
from node.notice.services import mark_cause_resolved, mark_causes_resolved_except, notify_person
from node.pages.live import publish_live_update
from node.wake import NETWORK_QUEUE, enqueue_on_commit

SAVE: Final = "workers.tasks.transfers.save"


def backups_ask(volumes: Sequence[Volume], *, reason: str, now: datetime) -> None:
    """Have volumes saved, also those that are left out. One that is being saved is saved once more afterwards."""
    require_backup_repository()
    with transaction.atomic():
        for volume in volumes:
            if why := why_not_saved(volume):
                raise Refusal("not_saved", f"the volume {volume.name} cannot be backed up: {why}", status=409)
            VolumeBackup.objects.update_or_create(volume=volume, defaults={"asked_at": now, "reason": reason})
            _announce(volume)
        for owner_id in {volume.owner_id for volume in volumes}:
            enqueue_on_commit(SAVE, owner_id, queue=NETWORK_QUEUE)


def backup_ended(volume: Volume, *, answers: datetime | None, fault: str) -> None:
    """Store how a backup of a volume has ended. It `answers` the request of that time, and no later one."""
    with transaction.atomic():
        if Volume.objects.select_for_update().filter(pk=volume.pk).exists():
            ending = {"ended_at": timezone.now(), "fault": fault}
            VolumeBackup.objects.update_or_create(volume=volume, defaults=ending)
            VolumeBackup.objects.filter(volume=volume, asked_at=answers).update(asked_at=None)
            _announce(volume)
            _owner_tell(volume, fault)


def _owner_tell(volume: Volume, fault: str) -> None:
    """Tell the owner of each cause once, however many of their volumes it concerns. The fault stays on the page."""
    prefix = f"backup:{volume.owner_id}:"
    if fault:
        notify_person(
            volume.owner,
            Kind.FAILED,
            key=prefix + fingerprint_errors(fault),
            title=f"The volume {volume.name} has got no backup",
            text="The page of its backups says why. Your other volumes with the same trouble send nothing.",
            path=f"/volumes/{volume.pk}/backups/",
        )
    failing = VolumeBackup.objects.filter(volume__owner=volume.owner_id).exclude(fault="")
    lasting = {prefix + fingerprint_errors(one) for one in failing.values_list("fault", flat=True)}
    mark_causes_resolved_except(Kind.FAILED, keys=lasting, prefix=prefix)


def report_completeness(volume: Volume, snapshot: Snapshot) -> None:
    """Tell the owner of an incomplete backup, once until the volume has had a complete one."""
    key = f"incomplete-backup:{volume.pk}"
    if not snapshot.incomplete:
        mark_cause_resolved(Kind.FAILED, key=key)
        return
    notify_person(
        volume.owner,
        Kind.FAILED,
        key=key,
        title=f"The backup of the volume {volume.name} is incomplete",
        text=f"{snapshot.incomplete}. Until it has, backups also take the volumes in its `leave_out`. "
        f"For a dump, run `{DMS} volume backup {volume.name}` while the service runs.",
        path=f"/volumes/{volume.pk}/backups/",
    )


def report_unsavable_volumes() -> None:
    """Tell the owners of running or paused services whose volumes a backup of the site has to skip."""
    for volume, why in find_unsavable_volumes():
        if any(writer.allocation.deployment.expected_to_run for writer in find_service_writers(volume)):
            backup_ended(volume, answers=None, fault=why)


def volume_leave_out(volume: Volume, *, left_out: bool) -> None:
    """Say whether the backups of the site leave a volume out."""
    with transaction.atomic():
        VolumeBackup.objects.update_or_create(volume=volume, defaults={"left_out": left_out})
        _announce(volume)


def _announce(volume: Volume) -> None:
    publish_live_update(f"node.{volume.node_id}", f"identity.{volume.owner_id}")


def path_in_snapshot(text: str) -> str:
    """Return a path in a volume that begins with one slash, and has no step up."""
    return "/" + posixpath.normpath(path_checked(text)).lstrip("/")


def restore_open(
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
        _refuse_namesake(snapshot)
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
        demand_able(target)
        if path:
            path, new_path = path_in_snapshot(path), path_in_snapshot(new_path or path)
            file_target(target, owner, name, replace=replace)
        else:
            _demand_name(volume_at(target, owner, name), replace=replace)
            demand_target(target, owner, name, snapshot.disk_bytes, replace=replace)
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


def _refuse_namesake(snapshot: Snapshot) -> None:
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


def _demand_name(there: Volume | None, *, replace: bool) -> None:
    if there and not (replace or there.missing_at or there.incoming_at):
        hint = "ask to replace it, or restore the backup under another name"
        text = f"{there.node.name} has a volume called {there.name} already"
        raise Refusal("volume_exists", text, status=409, hint=hint)
    if there and not there.missing_at:
        _demand_unwritten(there)


def file_target(node: Node, owner: Identity, name: str, *, replace: bool) -> Volume:
    """Return the volume that gets a restored file. Raise Refusal if there is none, or it must not be changed now."""
    volume = volume_at(node, owner, name)
    if volume is None or volume.missing_at or volume.incoming_at or volume.disputed:
        text = f"{node.name} has no volume called {name} that could take the file"
        raise Refusal("gone", text, status=409, hint="restore the whole volume, or name another one")
    if replace:
        _demand_unwritten(volume)
    return volume


def _demand_unwritten(volume: Volume) -> None:
    if writers := writers_of(volume):
        text = f"{', '.join(writers)} may write to the volume {volume.name}, so nothing in it is replaced"
        hint = f"{DMS} stop {writers[0]} stops it; or restore under another name"
        raise Refusal("volume_mounted", text, status=409, hint=hint)
