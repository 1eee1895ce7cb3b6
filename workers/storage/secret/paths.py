"""Where an allocation has its secrets as files. The work on files returns these to nobody."""

from collections.abc import Iterable
from pathlib import PurePosixPath

from deployments.models import Allocation
from deployments.spec.ensemble.model import AllocationSpec
from deployments.spec.ensemble.workload.files import SECRETS_FOLDER
from node.models import Volume
from workers.executors.docker.rules.container import WRAPPER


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
    """Return the secrets that the volume's last user got below its mount point, as paths in the volume."""
    allocation = Allocation.objects.filter(pk=volume.last_allocation).first()
    if allocation is None:
        return ()
    spec = allocation.parsed_spec
    return tuple(
        str(PurePosixPath("/", mount.subpath, path.relative_to(mount.mount_destination)))
        for mount in spec.volumes
        for path in map(PurePosixPath, list_secret_paths(spec))
        if mount.src == volume.name and path.is_relative_to(mount.mount_destination)
    )
