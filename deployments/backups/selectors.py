"""Reads which volumes get backups, which services want a say in them, and who sees their snapshots."""

import posixpath
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from django.db.models import Q, QuerySet

from capabilities.models import Identity
from capabilities.people.naming import filter_by_owned_name
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal, not_found
from capabilities.services import get_scoped_deployment_id
from deployments.backups.databases import choose_backup_spec
from deployments.ensemble.model import BackupSpec
from deployments.formats.bundle import MANAGED_VOLUMES
from deployments.models import Allocation, VolumeBackup
from deployments.transfers.services import explain_copy_blocker, require_transfer_support
from deployments.versions.selectors import find_readable_ensemble, load_version_allocations
from deployments.volumes.selectors import map_mounting_allocations
from node.backups.models import Snapshot
from node.backups.selectors import can_see_all_backups
from node.models import Volume


@dataclass(frozen=True, slots=True)
class VolumeWriter:
    """An allocation that may write to a volume, with its member `backup` and the paths at which it has the volume."""

    allocation: Allocation
    wishes: BackupSpec
    paths: frozenset[str]

    @property
    def is_running(self) -> bool:
        """Whether it runs now."""
        return self.allocation.status == Allocation.Status.RUNNING

    def __str__(self) -> str:
        return f"{self.allocation.name} of {self.allocation.deployment.name}"


def list_volume_writers(volume: Volume) -> list[VolumeWriter]:
    """Return the unfinished allocations that may write to a volume."""
    return list(select_writers(volume, map_mounting_allocations([volume])[volume.pk]))


def select_writers(volume: Volume, keys: list[str]) -> Iterator[VolumeWriter]:
    """Yield those of the allocations that mount a volume, given by their ids, which may write to it."""
    rows = Allocation.objects.filter(pk__in=keys, node=volume.node_id).select_related("deployment")
    for row in rows.order_by("pk"):
        mounts = [mount for mount in row.parsed_spec.volumes if mount.folder == volume.name]
        # Only the node that has an unnamed volume lists it among the allocation's.
        paths = (
            [mount.mount_destination for mount in mounts if not mount.read_only]
            if mounts
            else [volume.destination]
        )
        if paths:
            yield VolumeWriter(
                row, _resolve_backup_spec(row, volume), frozenset(map(posixpath.normpath, paths))
            )


def _resolve_backup_spec(row: Allocation, volume: Volume) -> BackupSpec:
    """Return the member `backup` of the wanted version, unless that replaces this instance. A change of it does not."""
    own, wanted = (
        load_version_allocations(key).get(row.name) if find_readable_ensemble(key) else None
        for key in (row.version_id, row.deployment.version_id)
    )
    chosen = wanted if own and wanted and own.hash == wanted.hash else own
    return choose_backup_spec(chosen.spec, volume.used_bytes or 0) if chosen else BackupSpec()


def list_written_volumes(allocations: Sequence[Allocation]) -> list[Volume]:
    """Return the whole volumes to which allocations may write, or did before they ended."""
    condition = Q(pk__in=[])
    for row in allocations:
        names = [mount.folder for mount in row.parsed_spec.volumes if not mount.read_only]
        unnamed = Q(last_allocation=row.pk) & ~Q(deployment_name="")
        condition |= Q(node=row.node_id, owner=row.owner_id) & (Q(name__in=names) | unnamed)
    return list(
        Volume.objects.filter(condition, delete_wanted=False, incoming_at=None).select_related(
            "node", "owner"
        )
    )


def find_backup_excluder(volume: Volume) -> str:
    """Return who leaves a volume out of the site's backups; empty if nobody does. All its writers must agree."""
    if VolumeBackup.objects.filter(volume=volume, left_out=True).exists():
        return "its owner"
    return find_excluding_service(volume)


def find_excluding_service(volume: Volume) -> str:
    """Return the service that says that a volume needs no backup; empty unless all its writers do."""
    writers = list_volume_writers(volume) or list(select_writers(volume, [volume.last_allocation]))
    if writers and all(writer.paths <= set(writer.wishes.leave_out) for writer in writers):
        return f"the service {writers[0].allocation.name}"
    return ""


def explain_backup_blocker(volume: Volume) -> str:
    """Return why no backup of a volume can be made; empty if one can."""
    if reason := explain_copy_blocker(volume):
        return reason
    if volume.node.left_at:
        return "its machine has left the site"
    if volume.renamed_from:
        return "its machine is lost, and its service has gone on from a backup"
    # Its backup would pass for newer than its data.
    if volume.copy_key and not volume.mounted_at and volume.copied_by.exclude(deployment_key="").exists():
        return "it is restored for a service that has not started yet"
    try:
        require_transfer_support(volume.node)
    except Refusal as refusal:
        return refusal.detail
    return ""


def _list_included_volumes() -> list[Volume]:
    """Return the whole volumes of this site's people that nobody leaves out. Other sites save their own."""
    rows = Volume.objects.filter(delete_wanted=False, incoming_at=None).exclude(
        owner__kind=Identity.Kind.PEER
    )
    rows = rows.exclude(name__in=MANAGED_VOLUMES).select_related("node", "owner")
    return [row for row in rows.order_by("pk") if not find_backup_excluder(row)]


def list_volumes_to_back_up() -> list[Volume]:
    """Return the volumes of a backup of the site."""
    return [row for row in _list_included_volumes() if not explain_backup_blocker(row)]


def find_unsavable_volumes() -> list[tuple[Volume, str]]:
    """Return the volumes that a backup of the site should have and cannot, each with the reason."""
    return [
        (volume, reason) for volume in _list_included_volumes() if (reason := explain_backup_blocker(volume))
    ]


def describe_skipped_volumes() -> list[str]:
    """Return a sentence about each volume that a backup of the site should have, and cannot."""
    return [
        f"{row.name} of {row.owner or 'nobody'} on {row.node.name}: {reason}"
        for row, reason in find_unsavable_volumes()
    ]


def snapshots_visible_to(identity: Identity) -> QuerySet[Snapshot]:
    """Return the snapshots of this identity's own volumes, or those of all for an administrator.

    A share gives none: they have what a volume held before it was shared.
    """
    rows = Snapshot.objects.exclude(name="").select_related("node", "owner")
    if get_scoped_deployment_id(identity):
        return rows.none()
    return rows if can_see_all_backups(identity) else rows.filter(owner=identity)


def list_snapshots_by_name(identity: Identity, key: str) -> QuerySet[Snapshot]:
    """Return the snapshots of the volumes that a name means. An own volume without any still has that name."""
    rows = snapshots_visible_to(identity)
    if Volume.objects.filter(owner=identity, name=key, delete_wanted=False).exists():
        rows = rows.filter(owner=identity)
    return filter_by_owned_name(rows, identity, key, what="volumes with backups")


def build_snapshot_filter(volume: Volume) -> Q:
    """Return the condition for the snapshots of a volume, and of earlier ones of its name and place."""
    return Q(volume=volume) | Q(node=volume.node_id, folder=volume.folder, name=volume.name)


def require_snapshot(identity: Identity, number: int) -> Snapshot:
    """Return a snapshot of a volume. Raise Refusal unless the identity may see it."""
    row = snapshots_visible_to(identity).filter(pk=number).first()
    if row is None:
        refusal = not_found("backup", str(number))
        refusal.hint = f"{DMS} volumes backups lists them"
        raise refusal
    return row
