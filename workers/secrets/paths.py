"""Where an allocation has its secrets as files. The work on files returns these to nobody."""

from collections.abc import Iterable
from pathlib import PurePosixPath

from django.db.models import Q

from deployments.ensemble.model import AllocationSpec, AllocationType
from deployments.ensemble.workload.files import SECRETS_FOLDER
from deployments.models import Allocation
from deployments.volumes.selectors import map_mounting_allocations
from node.models import Volume
from workers.docker.rules.container import WRAPPER


def list_secret_paths(spec: AllocationSpec) -> tuple[str, ...]:
    """Return the files and folders with secrets in a container."""
    return (
        SECRETS_FOLDER,
        f"/var{SECRETS_FOLDER}",  # most images link /var/run to /run
        *(file.path for file in spec.workload.files if file.secret or file.confidential),
        *(key.dest for key in spec.keys if key.dest),
        *([WRAPPER] if spec.provision else []),  # it repeats variables
    )


def is_secret_path(path: PurePosixPath, secret_paths: Iterable[str]) -> bool:
    """Say whether an absolute path is one of the secret paths, or lies below one."""
    return any(map(path.is_relative_to, secret_paths))


def list_volume_secret_paths(volume: Volume) -> tuple[str, ...]:
    """Return the secrets that the volume's users got below its mount point, as paths in the volume.

    A one-off command or a reader may have mounted it since a service has left its secret there.
    """
    services = Q(node=volume.node_id, owner=volume.owner_id or 0, current=True, type=AllocationType.SERVICE)
    keys = [volume.last_allocation, *map_mounting_allocations([volume])[volume.pk]]
    return tuple(
        str(PurePosixPath("/", mount.subpath, path.relative_to(mount.mount_destination)))
        for allocation in Allocation.objects.filter(services | Q(pk__in=keys))
        for mount in allocation.parsed_spec.volumes
        for path in map(PurePosixPath, list_secret_paths(allocation.parsed_spec))
        if mount.src == volume.name and path.is_relative_to(mount.mount_destination)
    )
