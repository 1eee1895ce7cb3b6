"""The services whose backup command has to run for a complete backup, and what is saved instead when it cannot."""

from collections.abc import Iterable, Sequence

from deployments.backups.selectors import (
    VolumeWriter,
    find_backup_excluder,
    find_excluding_service,
    list_written_volumes,
    select_writers,
)
from deployments.ensemble.model import AllocationType
from deployments.models import START_REQUESTED, Allocation, VolumeBackup
from node.backups.models import Snapshot
from node.models import Volume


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
