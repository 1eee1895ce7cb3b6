"""Reads which volumes get backups, which services a backup pauses or dumps, and who sees the snapshots."""

import posixpath
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import Final

from django.db.models import Q, QuerySet

from capabilities.models import Identity
from capabilities.people.naming import filter_by_owned_name
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal, not_found
from capabilities.services import get_scoped_deployment_id
from deployments.ensemble.model import AllocationSpec, AllocationType, BackupSpec
from deployments.formats.bundle import MANAGED_VOLUMES
from deployments.models import START_REQUESTED, Allocation, VolumeBackup
from deployments.transfers.services import explain_keeping_blocker, require_transfer_support
from deployments.versions.selectors import find_readable_ensemble, load_version_allocations
from deployments.volumes.selectors import map_mounting_allocations
from node.backups.models import Snapshot
from node.backups.selectors import can_see_all_backups
from node.machines.rules.executors import get_abilities
from node.models import Volume

PAUSED_VOLUME_MAX_BYTES: Final = 10 << 30
DATABASE_IMAGES: Final = frozenset(
    {
        *("postgres", "postgresql", "postgis", "pgvector", "pgvecto-rs", "timescaledb", "timescaledb-ha"),
        *("mysql", "mysql-server", "mariadb", "percona", "percona-server"),
        *("mongo", "mongodb", "mongodb-community-server", "couchdb", "cassandra", "neo4j", "redis", "valkey"),
        *("clickhouse", "clickhouse-server", "influxdb", "elasticsearch", "opensearch", "qdrant"),
    }
)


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
    if reason := explain_keeping_blocker(volume):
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
    """Return the whole volumes of this site's people that nobody leaves out. Guests save their own."""
    rows = Volume.objects.filter(delete_wanted=False, incoming_at=None).exclude(
        owner__kind__in=Identity.GUEST_KINDS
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


def choose_backup_spec(spec: AllocationSpec, volume_bytes: int = 0) -> BackupSpec:
    """Return an allocation's `backup`. Without one, a service is paused, because any may have a file such as SQLite's.

    A task may end at any moment, which would fail a backup with a pause. And a pause needs a mirror, for which a large
    volume may not find the space. So these two are paused only for a known database.
    """
    image_name = spec.workload.image.partition("@")[0].rpartition("/")[2].partition(":")[0]
    is_pause_cheap = spec.type == AllocationType.SERVICE and volume_bytes <= PAUSED_VOLUME_MAX_BYTES
    wants_pause = is_pause_cheap or image_name in DATABASE_IMAGES
    return spec.backup or BackupSpec(pause=wants_pause and get_abilities(spec.executor).can_pause)


def find_service_writers(volume: Volume) -> list[VolumeWriter]:
    """Return the services whose data a volume holds, running or not: those that will run again, and the last one.

    `Volume.last_allocation` does not tell, because a one-off or a reader may have mounted the volume since.
    """
    services = Allocation.objects.filter(
        START_REQUESTED,
        node=volume.node_id,
        owner=volume.owner_id or 0,
        current=True,
        type=AllocationType.SERVICE,
    )
    keys = [
        service.pk
        for service in services.only("name", "spec")
        if service.pk == volume.last_allocation
        or any(mount.folder == volume.name for mount in service.parsed_spec.volumes)
    ]
    writers = list(select_writers(volume, keys))
    if not writers:
        return []
    instances = [writer.allocation for writer in writers]
    latest = max(instances, key=lambda instance: instance.started_at or instance.created_at)
    relevant = {instance.deployment_id for instance in instances if instance.deployment.expected_to_run}
    relevant.add(latest.deployment_id)
    return [writer for writer in writers if writer.allocation.deployment_id in relevant]


def find_missing_dumps(
    volumes: Sequence[Volume], *, dumped: Iterable[VolumeWriter] = ()
) -> list[VolumeWriter]:
    """Return one replica of each service whose command a backup of these volumes needs, except those in `dumped`."""
    done = {_identify_service(writer) for writer in dumped}
    required = {
        _identify_service(writer): writer
        for volume in volumes
        for writer in find_service_writers(volume)
        if _needs_dump(writer)
    }
    return [writer for service, writer in required.items() if service not in done]


def _identify_service(writer: VolumeWriter) -> tuple[str, str]:
    return writer.allocation.deployment_id, writer.allocation.parsed_spec.service


def _needs_dump(writer: VolumeWriter) -> bool:
    if not writer.wishes.command:
        return False
    # `pause` says that the files of one moment are a valid backup, and those of a stopped service are such files.
    return not writer.wishes.pause or any(
        map(find_backup_excluder, list_written_volumes([writer.allocation]))
    )


def describe_missing_dump(writer: VolumeWriter) -> str:
    """Return why a backup is incomplete."""
    state = "sleeps" if writer.allocation.deployment.asleep_at else "was not running"
    return f"{writer} {state}, and its backup command has made no dump of the latest writes"


def _find_deployment_volumes(writers: Iterable[VolumeWriter]) -> list[Volume]:
    # One service may dump the database of another.
    deployments = {writer.allocation.deployment_id for writer in writers}
    return list_written_volumes(list(Allocation.objects.filter(deployment__in=deployments, current=True)))


def find_fallback_volumes(writers: Iterable[VolumeWriter]) -> list[Volume]:
    """Return the volumes in `leave_out`, which have the only copy of the latest writes while dumps are missing."""
    volumes = _find_deployment_volumes(writers)
    declined = VolumeBackup.objects.filter(volume__in=volumes, left_out=True).values_list("volume", flat=True)
    return [volume for volume in volumes if volume.pk not in declined and find_excluding_service(volume)]


def is_outdated_fallback(volume: Volume, snapshot: Snapshot) -> bool:
    """Say whether a snapshot only stood in for a missing dump, and a newer backup has that dump."""
    if not snapshot.incomplete or not find_excluding_service(volume):
        return False
    siblings = _find_deployment_volumes(find_service_writers(volume))
    with_dumps = [sibling for sibling in siblings if find_missing_dumps([sibling])]
    newer = Snapshot.objects.filter(volume__in=with_dumps, created_at__gt=snapshot.created_at)
    return newer.filter(incomplete="").exists()
