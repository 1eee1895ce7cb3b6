"""Refuses the volumes of compose files that need a driver or a share such as NFS, which no node mounts.

Earlier releases put a local volume in their place. Work that has such a volume keeps it, because its data is there.
"""

from collections.abc import Iterable, Iterator

from capabilities.rules.refusal import Refusal
from deployments.ensemble.model import NETWORK_VOLUMES, Ensemble
from deployments.models import Deployment
from deployments.rules.host_paths import MOUNT_SHARE_ON_HOST
from deployments.versions.selectors import find_readable_ensemble


def require_no_new_network_shares(ensemble: Ensemble, earlier: Iterable[Ensemble] = ()) -> None:
    """Raise Refusal if the ensemble mounts a network share, unless one of its `earlier` versions has that volume."""
    shares = set(ensemble.metadata.get(NETWORK_VOLUMES, "").split()) & _list_volume_names(ensemble)
    if not shares:
        return
    for version in earlier:
        shares -= _list_volume_names(version)
        if not shares:
            return
    raise Refusal(
        "network_volume",
        f"volume {', '.join(sorted(shares))}: no machine mounts the share that `driver` or `driver_opts` asks for",
        status=422,
        hint=MOUNT_SHARE_ON_HOST,
    )


def read_versions(deployments: Iterable[Deployment]) -> Iterator[Ensemble]:
    """Yield the stored versions of the deployments, the newest first. Nothing is read until one is needed."""
    for deployment in deployments:
        for version_id in deployment.versions.order_by("-number").values_list("pk", flat=True):
            if ensemble := find_readable_ensemble(version_id):
                yield ensemble


def _list_volume_names(ensemble: Ensemble) -> set[str]:
    volumes = (volume for spec in ensemble.allocations.values() for volume in spec.volumes)
    return {name for volume in volumes for name in (volume.src, *volume.formerly)}
